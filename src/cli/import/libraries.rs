//! Changes the cluster's function libraries for a running source, and spares those of clients.
//!
//! Libraries have no versions and are not part of a step. The importer therefore remembers how it
//! has left them, and looks for differences before each change.

use std::collections::BTreeMap;

use anyhow::{Context, ensure};

use super::cluster::{Cluster, checked};
use super::survey::name_of;

/// The source code of each library that the cluster should have, by name.
pub(super) struct Libraries(BTreeMap<Vec<u8>, Vec<u8>>);

impl Libraries {
    /// Remembers the libraries that the cluster has now.
    pub(super) fn of(cluster: &mut Cluster) -> anyhow::Result<Self> {
        let named = |(code, _): (Vec<u8>, bool)| Ok((name_of(&code)?, code));
        cluster.libraries()?.into_iter().map(named).collect::<anyhow::Result<_>>().map(Self)
    }

    /// Returns the names of the libraries that clients have loaded or replaced.
    pub(super) fn of_clients(&self, cluster: &mut Cluster) -> anyhow::Result<Vec<Vec<u8>>> {
        let current = Self::of(cluster)?.0.into_iter();
        Ok(current.filter(|(name, code)| self.0.get(name) != Some(code)).map(|it| it.0).collect())
    }

    /// Loads a library, or deletes it if there is no `code`. Both are safe to repeat.
    pub(super) fn set(
        &mut self,
        cluster: &mut Cluster,
        name: &[u8],
        code: Option<&[u8]>,
    ) -> anyhow::Result<()> {
        let current = Self::of(cluster)?.0.remove(name);
        ensure!(
            current.is_none() || current.as_deref() == code || current.as_ref() == self.0.get(name),
            "a client of the cluster has loaded the function library \"{}\", and the source's \
             change would overwrite it",
            name.escape_ascii()
        );
        match code {
            Some(code) => {
                checked(cluster.function(&[b"load", b"replace", code])?)
                    .context("FUNCTION failed")?;
                self.0.insert(name.to_vec(), code.to_vec());
            }
            None => {
                // The reply is an error after a repetition.
                cluster.function(&[b"delete", name])?;
                self.0.remove(name);
            }
        }
        Ok(())
    }

    /// Deletes the libraries that no client has loaded or replaced.
    pub(super) fn flush(&mut self, cluster: &mut Cluster) -> anyhow::Result<()> {
        let spared = self.of_clients(cluster)?;
        for name in std::mem::take(&mut self.0).keys().filter(|name| !spared.contains(name)) {
            cluster.function(&[b"delete", name])?;
        }
        Ok(())
    }
}
