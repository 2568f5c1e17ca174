//! Asks a running source for its users, settings, cached scripts and modules, which no import
//! copies. If the source refuses to tell, the inventory says so.

use super::connection::Connection;
use super::server::{Access, COMMAND_TIMEOUT};
use super::topology::Shard;
use crate::import::configuration::{EVENTS, SETTINGS};
use crate::import::inventory::Inventory;
use crate::output::with_causes;

/// The modules that come with Redis and Valkey. An application can use them only through keys or
/// search indexes, which the importer copies or names.
const BUNDLED_MODULES: [&str; 7] =
    ["search", "ReJSON", "json", "bf", "timeseries", "vectorset", "lua"];

/// Adds the configuration of one server.
pub(super) fn list(access: &Access, shard: &Shard, inventory: &mut Inventory) {
    let Shard { address, info, .. } = shard;
    let login = &access.login;
    inventory.configuration.needs_password |= login.user.is_none() && login.password.is_some();
    let mut ask =
        |what: &str, request: fn(&mut Connection, &mut Inventory) -> anyhow::Result<()>| {
            let connection = access.connect(address, COMMAND_TIMEOUT);
            if let Err(error) = connection.and_then(|mut it| request(&mut it, inventory)) {
                inventory
                    .leave_out(format!("any {what} fails at {address}: {}", with_causes(&error)));
            }
        };
    if !info.is_older_than([6, 0]) {
        ask("users of the source, because ACL LIST", add_users);
    }
    ask(&format!("settings of the source, such as {EVENTS}, because CONFIG GET"), add_settings);
    if info.field("number_of_cached_scripts").is_some_and(|count| count != "0") {
        let advice = "EVALSHA gets NOSCRIPT until your application loads them again";
        inventory.leave_out(format!("the source's cached scripts; {advice}"));
    }
    for name in info.modules().filter(|name| !BUNDLED_MODULES.contains(name)) {
        inventory.leave_out(format!("the commands of the source's module {name:?}"));
    }
}

fn add_users(connection: &mut Connection, inventory: &mut Inventory) -> anyhow::Result<()> {
    let configuration = &mut inventory.configuration;
    match connection.call(&[b"ACL", b"LIST"]) {
        Ok(lines) => {
            let lines = lines.items().iter().map(|line| String::from_utf8_lossy(line.bytes()));
            lines.for_each(|line| configuration.add_rules(&line));
        }
        Err(error) => {
            let names = connection.call(&[b"ACL", b"USERS"]).map_err(|_| error)?;
            let names = names.items().iter().map(|name| String::from_utf8_lossy(name.bytes()));
            names.for_each(|name| configuration.add_user(&name));
        }
    }
    Ok(())
}

/// Asks for one setting at a time, because servers before Redis 7 accept only one pattern.
fn add_settings(connection: &mut Connection, inventory: &mut Inventory) -> anyhow::Result<()> {
    let (mut hidden, mut refusal) = (Vec::new(), None);
    for setting @ (name, _) in SETTINGS {
        match connection.call(&[b"CONFIG", b"GET", name.as_bytes()]) {
            Ok(reply) => match reply.get(name) {
                Some(value) => inventory.configuration.add_setting(setting, value.text()),
                None => hidden.push(name),
            },
            // A managed service may refuse only some of the settings.
            Err(error) if super::is_permanent(&error) => {
                hidden.push(name);
                refusal = Some(error);
            }
            Err(error) => return Err(error),
        }
    }
    if let Some(error) = refusal.filter(|_| hidden.len() == SETTINGS.len()) {
        return Err(error);
    }
    if !hidden.is_empty() {
        inventory.leave_out(format!("settings that the source hides: {}", hidden.join(", ")));
    }
    Ok(())
}
