//! Recognises the logged commands of RediSearch and valkey-search that change no key.
//!
//! An import cannot read the index definitions in a snapshot, so it skips their later changes too.

/// The commands that change only definitions, without `ft.`. The forms that begin with an
/// underscore are those that a primary sends to its replicas.
const DEFINITIONS: &str = "create _createifnx alter _alterifnx aliasadd _aliasaddifnx aliasdel \
    _aliasdelifx aliasupdate synupdate dictadd dictdel config internal_update";
/// The longest index name that raftkv accepts. Longer names are truncated.
const NAME_BYTES_MAX: usize = 1024;

/// A command that creates, alters or drops an index.
#[derive(Debug)]
pub(crate) struct IndexChange {
    pub(crate) db: u64,
    pub(crate) name: Vec<u8>,
    /// Whether the index exists afterwards.
    pub(crate) exists: bool,
}

impl IndexChange {
    pub(super) fn of(command: &[u8], args: &[Vec<u8>], db: u64) -> Option<Self> {
        let exists = match action(command)? {
            b"create" | b"_createifnx" | b"alter" | b"_alterifnx" => true,
            b"dropindex" | b"_dropindexifx" | b"drop" | b"_dropifx" => false,
            _ => return None,
        };
        let name = args.first()?.iter().copied().take(NAME_BYTES_MAX).collect();
        Some(Self { db, name, exists })
    }
}

/// Returns whether a command changes only search indexes. `name` is in lower case.
pub(super) fn changes_only_indexes(name: &[u8], args: &[Vec<u8>]) -> bool {
    let has = |option: &[u8]| args.iter().skip(1).any(|arg| arg.eq_ignore_ascii_case(option));
    match action(name) {
        Some(b"dropindex" | b"_dropindexifx") => !has(b"dd"),
        Some(b"drop" | b"_dropifx") => has(b"keepdocs"),
        Some(action) => DEFINITIONS.split(' ').any(|known| known.as_bytes() == action),
        None => false,
    }
}

/// Returns the name of a search command without its prefix, or `None` for any other command.
pub(super) fn action(name: &[u8]) -> Option<&[u8]> {
    name.strip_prefix(b"_").unwrap_or(name).strip_prefix(b"ft.")
}
