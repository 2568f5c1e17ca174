//! The I/O of the [keyring](raftkv_transport::connection::keyring): creates it from the flags and
//! the data directory, gives it the cluster's users, and stores its changes.

use std::sync::Arc;

use anyhow::Context;
use raftkv_config::Config;
use raftkv_frontends::access::{Access, Protection};
use raftkv_frontends::resp::check_command_name;
use raftkv_storage::data_dir::Marker;
use raftkv_storage::keyspace::acl::Hash;
use raftkv_support::task;
use raftkv_transport::connection::keyring::{Keyring, Stored};
use raftkv_transport::connection::network::Network;
use tokio::sync::watch;
use tracing::warn;

use crate::handle::Handle;

/// Creates the keyring. Call it before the gRPC port opens. The receiver is for [`follow`].
pub(crate) fn open(
    config: &Config,
    network: &Network,
) -> anyhow::Result<(Arc<Keyring>, watch::Receiver<Stored>)> {
    let users = &config.security.users;
    let file = users.acl_file.as_deref().map(|path| (path, check_command_name as _));
    let mut flags = Protection::of_flags(users.requirepass.as_ref().map(|it| it.expose()), file);
    let login = config.security.join_credentials.as_ref().map(|it| Hash::of(it.password.expose()));
    flags.secrets.extend(login);
    // An unusable data directory is reported when it is opened.
    let read = |marker: Marker| marker.read(&config.data_dir).ok().flatten();
    let expects_password = flags.is_closed || login.is_some() || read(Marker::Users).is_some();
    let text = read(Marker::Keyring).unwrap_or_default();
    let keyring = Keyring::new(config.node, &text, flags.secrets, expects_password)
        .context("cannot create the key with which nodes recognise each other")?;
    let (changes, keyring) = (keyring.subscribe(), Arc::new(keyring));
    network.set_keyring(Arc::clone(&keyring));
    Ok((keyring, changes))
}

/// Keeps the keyring and its file current, until the event loop ends.
pub(crate) fn follow(
    config: &Config,
    (keyring, mut changes): (Arc<Keyring>, watch::Receiver<Stored>),
    handle: &Handle,
) {
    let (data_dir, handle) = (config.data_dir.clone(), handle.clone());
    task::spawn(async move {
        let following = async {
            loop {
                let changed = handle.access().next_change();
                set_users(&keyring, &handle.access());
                changed.await;
            }
        };
        let storing = async {
            while changes.changed().await.is_ok() {
                let (dir, text) = (data_dir.clone(), changes.borrow_and_update().encode());
                let write = move || Marker::Keyring.write(dir, Some(&text));
                if let Ok(Err(error)) = task::spawn_blocking(write).await {
                    warn!(%error, "cannot write the KEYRING file; a restart may need the password");
                }
            }
        };
        tokio::select! {
            biased;
            () = handle.closed() => {}
            () = following => {}
            () = storing => {}
        }
    });
}

fn set_users(keyring: &Keyring, access: &Access) {
    let (Protection { is_closed, secrets }, is_loaded) = access.protection();
    // A node that replays its log passes through the time before the first password.
    keyring.set_users(secrets, is_closed || !is_loaded && keyring.is_closed());
    if !access.may_be_closed() {
        keyring.expect_no_password();
    }
}
