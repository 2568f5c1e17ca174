//! Client-side caching commands: CLIENT TRACKING, CACHING, TRACKINGINFO and GETREDIR.

use bytes::Bytes;
use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::acl::User;
use raftkv_storage::keyspace::reply::until_nul;

use crate::resp::codec::scanner;
use crate::resp::errors;
use crate::resp::session::Session;
use crate::resp::session::caching::Caching;
use crate::resp::shared::ServerState;
use crate::resp::shared::registry::Client;
use crate::resp::shared::tracking::{Mode, Rule};

/// The most bytes of one client's prefixes, including the overhead of each.
const PREFIX_BYTES_MAX: usize = 64 << 10;
const PREFIX_COST_BYTES: usize = 64;

/// CLIENT TRACKING OFF.
pub(super) fn stop(session: &mut Session, shared: &ServerState, client: &Client) {
    session.caching = Caching::default();
    shared.tracking.stop(client.id);
}

/// `CLIENT TRACKING ON|OFF [REDIRECT id] [BCAST] [PREFIX p ...] [OPTIN] [OPTOUT] [NOLOOP]`.
pub(super) fn tracking(
    session: &mut Session,
    shared: &ServerState,
    client: &Client,
    args: &[&[u8]],
) -> Result<(), Reply> {
    let (switch, options) = (args[0], &args[1..]);
    let requested = TrackingOptions::read(shared, options)?;
    if switch.eq_ignore_ascii_case(b"on") {
        let mode = mode(shared.tracking.mode(client.id), &requested)?;
        let sees_nothing = |user: &User| user.readable_patterns().next().is_none();
        if mode.is_broadcast && client.info().viewer().is_some_and(sees_nothing) {
            return Err(Reply::error(
                "NOPERM BCAST reports only keys that the user may read, and it may read none",
            ));
        }
        session.caching.enable(&mode);
        shared.tracking.start(client.id, mode);
    } else if switch.eq_ignore_ascii_case(b"off") {
        stop(session, shared, client);
    } else {
        return Err(errors::syntax());
    }
    Ok(())
}

/// The parsed options of CLIENT TRACKING, not yet checked for conflicts.
#[derive(Debug, Default)]
struct TrackingOptions<'a> {
    redirect: u64,
    prefixes: Vec<&'a [u8]>,
    is_broadcast: bool,
    is_noloop: bool,
    opt_in: bool,
    opt_out: bool,
}

impl<'a> TrackingOptions<'a> {
    fn read(shared: &ServerState, mut options: &[&'a [u8]]) -> Result<Self, Reply> {
        let mut requested = Self::default();
        while let [option, rest @ ..] = options {
            options = match (option.to_ascii_lowercase().as_slice(), rest) {
                (b"redirect", [_, ..]) if requested.redirect != 0 => {
                    let error = "ERR A client can only redirect to a single other client";
                    return Err(Reply::error(error));
                }
                (b"redirect", [id, rest @ ..]) => {
                    let id = scanner::integer(id).ok_or_else(errors::not_an_integer)?;
                    let there =
                        u64::try_from(id).ok().filter(|id| shared.clients.find(*id).is_some());
                    requested.redirect = there.ok_or_else(|| {
                        Reply::error("ERR The client ID you want redirect to does not exist")
                    })?;
                    rest
                }
                (b"prefix", [prefix, rest @ ..]) => {
                    requested.prefixes.push(prefix);
                    rest
                }
                (b"bcast", rest) => {
                    requested.is_broadcast = true;
                    rest
                }
                (b"noloop", rest) => {
                    requested.is_noloop = true;
                    rest
                }
                (b"optin", rest) => {
                    requested.opt_in = true;
                    rest
                }
                (b"optout", rest) => {
                    requested.opt_out = true;
                    rest
                }
                _ => return Err(errors::syntax()),
            };
        }
        Ok(requested)
    }
}

/// Returns how a client is to track that has tracked like `before`, if at all.
fn mode(before: Option<Mode>, requested: &TrackingOptions<'_>) -> Result<Mode, Reply> {
    let refuse = |text: &'static str| Err(Reply::error(text));
    if !requested.is_broadcast && !requested.prefixes.is_empty() {
        return refuse("ERR PREFIX option requires BCAST mode to be enabled");
    }
    if before.as_ref().is_some_and(|before| before.is_broadcast != requested.is_broadcast) {
        return refuse(
            "ERR You can't switch BCAST mode on/off before disabling tracking for this client, and \
             then re-enabling it with a different mode.",
        );
    }
    let rule = match (requested.opt_in, requested.opt_out) {
        (false, false) => Rule::All,
        _ if requested.is_broadcast => {
            return refuse("ERR OPTIN and OPTOUT are not compatible with BCAST");
        }
        (true, true) => return refuse("ERR You can't specify both OPTIN mode and OPTOUT mode"),
        (true, false) => Rule::OptIn,
        (false, true) => Rule::OptOut,
    };
    let old = before.as_ref().map_or(Rule::All, |before| before.rule);
    if old != Rule::All && rule != Rule::All && old != rule {
        return refuse(
            "ERR You can't switch OPTIN/OPTOUT mode before disabling tracking for this client, and \
             then re-enabling it with a different mode.",
        );
    }
    let mut prefixes = before.map(|before| before.prefixes).unwrap_or_default();
    if requested.is_broadcast {
        // Check the size first, because the overlap check takes quadratic time.
        let new_bytes = requested.prefixes.iter().map(|prefix| prefix.len() + PREFIX_COST_BYTES);
        let bytes: usize =
            prefixes.iter().map(|prefix| prefix.len() + PREFIX_COST_BYTES).chain(new_bytes).sum();
        if bytes > PREFIX_BYTES_MAX {
            return refuse("ERR The prefixes of this client take too much memory");
        }
        check_prefixes(&prefixes, &requested.prefixes)?;
        prefixes.extend(requested.prefixes.iter().map(|prefix| Bytes::copy_from_slice(prefix)));
        if requested.prefixes.is_empty() {
            prefixes.insert(Bytes::new());
        }
    }
    Ok(Mode {
        redirect: requested.redirect,
        is_broken: false,
        is_broadcast: requested.is_broadcast,
        prefixes,
        is_noloop: requested.is_noloop,
        rule,
    })
}

/// Refuses overlapping prefixes, which would invalidate a key twice.
fn check_prefixes<'a>(
    before: impl IntoIterator<Item = &'a Bytes> + Copy,
    requested: &[&[u8]],
) -> Result<(), Reply> {
    let overlaps = |one: &[u8], other: &[u8]| one.starts_with(other) || other.starts_with(one);
    let refuse = |prefix: &[u8], what: &str, other: &[u8]| {
        let before = [b"ERR Prefix '", until_nul(prefix), b"' overlaps with "].concat();
        let between = [what.as_bytes(), b" prefix '", until_nul(other)].concat();
        let after = b"'. Prefixes for a single client must not overlap.";
        Err(Reply::Error([&before[..], &between, after].concat().into()))
    };
    for (at, prefix) in requested.iter().enumerate() {
        if let Some(other) = before.into_iter().find(|other| overlaps(prefix, other)) {
            return refuse(prefix, "an existing", other);
        }
        if let Some(other) = requested[at + 1..].iter().find(|other| overlaps(prefix, other)) {
            return refuse(prefix, "another provided", other);
        }
    }
    Ok(())
}

/// CLIENT CACHING YES|NO.
pub(super) fn caching(
    session: &mut Session,
    shared: &ServerState,
    client: &Client,
    answer: &[u8],
) -> Reply {
    let Some(mode) = shared.tracking.mode(client.id) else {
        return Reply::error(
            "ERR CLIENT CACHING can be called only when the client is in tracking mode with \
             OPTIN or OPTOUT mode enabled",
        );
    };
    let is_yes = answer.eq_ignore_ascii_case(b"yes");
    if !is_yes && !answer.eq_ignore_ascii_case(b"no") {
        return errors::syntax();
    }
    match (is_yes, mode.rule) {
        (true, Rule::OptIn) | (false, Rule::OptOut) => {
            session.caching.set_override();
            Reply::Ok
        }
        (true, _) => Reply::error(
            "ERR CLIENT CACHING YES is only valid when tracking is enabled in OPTIN mode.",
        ),
        (false, _) => Reply::error(
            "ERR CLIENT CACHING NO is only valid when tracking is enabled in OPTOUT mode.",
        ),
    }
}

/// CLIENT TRACKINGINFO.
pub(super) fn info(session: &Session, shared: &ServerState, client: &Client) -> Reply {
    let mode = shared.tracking.mode(client.id);
    let mut flags = vec![if mode.is_some() { "on" } else { "off" }];
    if let Some(mode) = &mode {
        let has_override = session.caching.has_override();
        let (is_in, is_out) = (mode.rule == Rule::OptIn, mode.rule == Rule::OptOut);
        let all = [
            (mode.is_broadcast, "bcast"),
            (is_in, "optin"),
            (is_in && has_override, "caching-yes"),
            (is_out, "optout"),
            (is_out && has_override, "caching-no"),
            (mode.is_noloop, "noloop"),
            (mode.is_broken, "broken_redirect"),
        ];
        flags.extend(all.into_iter().filter(|(is_set, _)| *is_set).map(|(_, name)| name));
    }
    let redirect = redirect(&mode);
    let prefixes = mode.map(|mode| mode.prefixes).unwrap_or_default();
    Reply::Map(vec![
        (Reply::bulk("flags"), Reply::Set(flags.into_iter().map(Reply::bulk).collect())),
        (Reply::bulk("redirect"), Reply::Integer(redirect)),
        (Reply::bulk("prefixes"), Reply::Array(prefixes.into_iter().map(Reply::Bulk).collect())),
    ])
}

/// Returns the ID of the redirect target: zero for none, or -1 if tracking is off.
pub(super) fn redirect(mode: &Option<Mode>) -> i64 {
    mode.as_ref().map_or(-1, |mode| i64::try_from(mode.redirect).unwrap_or(i64::MAX))
}

/// Returns the letters by which CLIENT LIST shows it.
pub(super) fn letters(mode: &Option<Mode>) -> String {
    let Some(mode) = mode else { return String::new() };
    let all = [(true, 't'), (mode.is_broken, 'R'), (mode.is_broadcast, 'B')];
    all.into_iter().filter(|(is_set, _)| *is_set).map(|(_, letter)| letter).collect()
}
