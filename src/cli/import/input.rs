//! The files of an import. They can be read several times, and give the same items each time.

use std::cell::Cell;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, IsTerminal, Read};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow, bail, ensure};
use flate2::read::MultiGzDecoder;
use raftkv_archive as archive;
use raftkv_storage::keyspace::import::ONE_DATABASE;
use raftkv_storage::keyspace::rdb_file::{FileReader, Part, Record};

use super::aof::{self, Unit, manifest};
use super::cluster::Limits;
use super::inventory::Inventory;
use super::patterns::Patterns;
use super::remarks;
use crate::output::{CodedError, Progress, print_note};

/// An auxiliary field of the importer's own RDB data: its deadlines are only approximate.
pub(super) const RELATIVE_TTLS: &[u8] = b"raftkv-relative-ttls";
const BUFFER_BYTES: usize = 256 << 10;
const END_MARK_BYTES: usize = 40;
const MANIFEST_BYTES_MAX: u64 = 1 << 20;
/// The first bytes of RDB data, an AOF, a backup, gzip, Zstandard and pzstd.
const KNOWN_STARTS: [&[u8]; 8] = [b"RE", b"VA", b"*", b"#", b"ra", b"\x1f\x8b", b"\x28\xb5", b"P*"];
const OTHER_COMPRESSIONS: [&[u8]; 4] = [b"\xfd7zXZ", b"BZh", b"PK", b"\x04\"M\x18"];

/// A record of RDB data, or a unit of an AOF.
pub(super) enum Item {
    Record(Record),
    Unit(Unit),
}

/// An item that is damaged although its framing is intact.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct Damage(pub(super) String);

/// An open file. Bytes that a running server appends later are ignored.
struct Opened {
    name: String,
    file: File,
    length: u64,
}

pub(crate) struct Input {
    pub(super) name: String,
    files: Vec<Opened>,
    /// The other keys are left out of every read.
    pub(super) patterns: Patterns,
    /// The search indexes of a running source, and other data that is missing from `files`.
    pub(super) inventory: Inventory,
}

/// Creates a file that is deleted when the process ends.
pub(crate) fn temporary_file() -> anyhow::Result<File> {
    tempfile::tempfile().context(NoTemporarySpace)
}

/// The context of an error of a temporary file.
#[derive(Debug, thiserror::Error)]
#[error("cannot write a temporary file in {}; set TMPDIR", std::env::temp_dir().display())]
pub(crate) struct NoTemporarySpace;

/// Returns whether the path is the manifest of an AOF, or a directory with one.
pub(crate) fn is_aof(path: &Path) -> bool {
    match path.is_dir() && path != "-" {
        true => manifests(path).is_ok_and(|found| !found.is_empty()),
        false => path.as_os_str().as_bytes().to_ascii_lowercase().ends_with(b".manifest"),
    }
}

/// Opens one file, or standard input for `-`. Also returns its name.
pub(crate) fn open_single(path: &Path) -> anyhow::Result<(String, File)> {
    if path == "-" {
        ensure!(!io::stdin().is_terminal(), "standard input is a terminal; pipe a file into it");
        return Ok(("standard input".to_owned(), spool(io::stdin().lock())?));
    }
    let name = path.display().to_string();
    if [".incr.aof", ".base.aof", ".base.rdb"].iter().any(|end| name.ends_with(end)) {
        let dir = path.parent().filter(|it| !it.as_os_str().is_empty()).unwrap_or(".".as_ref());
        ensure!(
            !is_aof(dir),
            "{name} is only one part of an AOF; give its directory, or pipe the part to standard \
             input"
        );
        print_note("warning: this is one part of an AOF; its directory has all parts");
    }
    Ok((name, open(path)?))
}

impl Input {
    /// Opens the files of an AOF, given its directory or its manifest.
    pub(crate) fn open_aof(path: &Path) -> anyhow::Result<Self> {
        let manifest = match path.is_dir() {
            true => match &manifests(path)?[..] {
                [manifest] => manifest.clone(),
                _ => bail!("{path:?} has several AOF manifests; give the path of one"),
            },
            false => path.to_owned(),
        };
        let mut text = Vec::new();
        open(&manifest)?.take(MANIFEST_BYTES_MAX + 1).read_to_end(&mut text)?;
        let names = match text.len() as u64 {
            0..=MANIFEST_BYTES_MAX => manifest::parse(&text),
            _ => Err("it exceeds 1 MiB".to_owned()),
        };
        let names = names.map_err(|it| anyhow!("{} is damaged: {it}", manifest.display()))?;
        let paths = names.iter().map(|name| manifest.with_file_name(OsStr::from_bytes(name)));
        let files = paths.map(|path| Opened::new(format!("{path:?}"), open(&path)?));
        Ok(Self::new(path.display().to_string(), files.collect::<anyhow::Result<_>>()?))
    }

    pub(crate) fn of_file(name: String, file: File) -> anyhow::Result<Self> {
        let file = Opened::new(name.clone(), file)?;
        ensure!(file.length > 0, "{name} is empty");
        Ok(Self::new(name, vec![file]))
    }

    pub(crate) fn of_shards(name: String, inputs: Vec<Self>) -> Self {
        Self::join(name, inputs, Inventory::default())
    }

    pub(super) fn join(name: String, inputs: Vec<Self>, mut inventory: Inventory) -> Self {
        let mut files = Vec::new();
        for input in inputs {
            files.extend(input.files);
            inventory.add_others(input.inventory);
        }
        Self { inventory, ..Self::new(name, files) }
    }

    fn new(name: String, files: Vec<Opened>) -> Self {
        Self { name, files, patterns: Patterns::default(), inventory: Inventory::default() }
    }

    pub(crate) fn matching(self, patterns: &Patterns) -> Self {
        Self { patterns: patterns.clone(), ..self }
    }

    pub(super) fn bytes(&self) -> u64 {
        self.files.iter().map(|file| file.length).sum()
    }

    /// Passes every chosen item to `visit`, and returns a checksum of the files and the patterns.
    /// `activity` names the progress lines.
    pub(super) fn read(
        &self,
        activity: &str,
        limits: Limits,
        mut visit: impl FnMut(Item) -> anyhow::Result<()>,
    ) -> anyhow::Result<u64> {
        let (done, mut progress) = (Cell::new(0), Progress::start());
        let checksum = Cell::new(self.patterns.checksum());
        let (total, mut shown, mut keys, mut commands) = (self.bytes(), 0, 0u64, 0);
        let mut version = None;
        for file in &self.files {
            let raw = Counted { file, offset: 0, done: &done, checksum: &checksum };
            read_file(&file.name, raw, limits, &mut version, &mut |item| {
                match &item {
                    Item::Record(Record::Part(part)) => keys += u64::from(part.is_last),
                    Item::Record(_) => {}
                    Item::Unit(unit) => commands += unit.operations.len(),
                }
                if std::mem::replace(&mut shown, done.get()) != shown {
                    let (percent, counts) = (shown * 100 / total, format!("{keys} keys"));
                    let counts = if commands > 0 { format!("{commands} commands") } else { counts };
                    progress.update(format_args!("{activity}: {percent} %, {counts}"));
                }
                match &item {
                    Item::Record(record) if !self.patterns.chooses(record) => Ok(()),
                    Item::Unit(_) if !self.patterns.is_empty() => bail!(CodedError::usage(
                        "--match and --db cannot choose among the commands of an AOF, which may \
                         name several keys; import an RDB file, or a server that has loaded it"
                    )),
                    _ => visit(item),
                }
            })?;
        }
        Ok(total << 32 | u64::from(checksum.get()))
    }
}

impl Opened {
    fn new(name: String, file: File) -> anyhow::Result<Self> {
        Ok(Self { name, length: file.metadata()?.len(), file })
    }
}

/// Opens a regular file, or copies anything else, such as a pipe.
fn open(path: &Path) -> anyhow::Result<File> {
    let file = File::open(path).with_context(|| format!("cannot open {path:?}"))?;
    if file.metadata()?.is_file() { Ok(file) } else { spool(file) }
}

/// Copies a stream to a temporary file. It stops at once if the stream has no known format.
pub(crate) fn spool(mut stream: impl Read) -> anyhow::Result<File> {
    let (mut file, mut start) = (temporary_file()?, Vec::new());
    (&mut stream).take(2).read_to_end(&mut start)?;
    let is_known = KNOWN_STARTS.iter().any(|known| start.starts_with(known));
    let mut rest = stream.take(if is_known { u64::MAX } else { 64 });
    match io::copy(&mut start.chain(&mut rest), &mut file).map_err(io::Error::downcast) {
        Ok(_) => Ok(file),
        Err(Ok::<archive::Error, _>(error)) => Err(error.into()),
        Err(Err(error)) => Err(error).context(NoTemporarySpace),
    }
}

fn manifests(directory: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let entries = fs::read_dir(directory).with_context(|| format!("cannot read {directory:?}"))?;
    let paths = entries.map(|entry| entry.map(|it| it.path())).collect::<io::Result<Vec<_>>>()?;
    let is_manifest = |path: &PathBuf| {
        let name = path.file_name().unwrap_or_default().as_bytes();
        name.ends_with(b".manifest") && !name.starts_with(b"temp-")
    };
    Ok(paths.into_iter().filter(is_manifest).collect())
}

/// `version` is the Redis version of the last snapshot, which also applies to the files after it.
fn read_file(
    name: &str,
    raw: Counted<'_>,
    limits: Limits,
    version: &mut Option<Vec<u8>>,
    visit: &mut dyn FnMut(Item) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let (mut raw, mut name) = (BufReader::with_capacity(BUFFER_BYTES, raw), name.to_owned());
    let start = raw.fill_buf().with_context(|| format!("cannot read {name}"))?;
    if OTHER_COMPRESSIONS.iter().any(|magic| start.starts_with(magic)) {
        bail!("{name} is compressed, but not with gzip or zstd; decompress it to standard input");
    }
    let mut content: Box<dyn Read + '_> = if start.starts_with(b"\x1f\x8b") {
        name += " (decompressed)";
        Box::new(MultiGzDecoder::new(raw))
    } else if start.starts_with(b"\x28\xb5\x2f\xfd") || start.starts_with(b"P*M\x18") {
        name += " (decompressed)";
        Box::new(zstd::Decoder::with_buffer(raw)?)
    } else {
        Box::new(raw)
    };
    let mut first = Vec::new();
    let read = (&mut content).take(1).read_to_end(&mut first);
    read.with_context(|| format!("cannot read {name}"))?;
    let is_rdb = !matches!(first[..], [] | [b'*' | b'#']);
    let mut content = BufReader::with_capacity(BUFFER_BYTES, first.chain(content));
    let (mut offset, mut is_preamble) = (0, false);
    if is_rdb {
        let reader = FileReader::new(&mut content, limits.rdb()).context(name.clone())?;
        let mut reader = reader.for_level(limits.level);
        while let start = reader.offset()
            && let Some(record) = reader.next_record().with_context(|| name.clone())?
        {
            match &record {
                Record::Aux { name, value } if name == b"redis-ver" => {
                    *version = Some(value.clone())
                }
                Record::Aux { name, .. } if name == b"valkey-ver" => *version = Some(b"7.2".into()),
                Record::Aux { name, value } if name == b"aof-preamble" => {
                    is_preamble = value == b"1"
                }
                _ => {}
            }
            let record = match record {
                Record::Part(Part { db, key, .. }) if !limits.has_db(db) => Record::Unsupported {
                    db: db.get().into(),
                    key,
                    reason: ONE_DATABASE.to_owned(),
                },
                record => remarks::decode(&record).unwrap_or(record),
            };
            visit(Item::Record(record)).map_err(|error| match error.is::<Damage>() {
                true => error.context(format!("{name}: damaged at offset {start}")),
                false => error,
            })?;
        }
        offset = reader.offset();
        let rest = content.fill_buf().with_context(|| format!("cannot read {name}"))?;
        // Zeros in an AOF take the place of commands that a crash has lost.
        if !is_preamble && !matches!(rest, [] | [b'*' | b'#', ..]) {
            ensure!(
                is_padding(content).with_context(|| format!("cannot read {name}"))?,
                "{name}: the RDB data ends at offset {offset}, and is followed by bytes that are \
                 neither padding nor commands"
            );
            return Ok(());
        }
    }
    let reader = aof::Reader::new(content, offset, 0, limits.aof())
        .for_shards(limits.shards)
        .for_version(version.as_deref());
    read_commands(&name, reader, visit)
}

/// Returns whether the rest of an RDB file carries no data. Azure pads an export with zeros, and
/// `redis-cli --rdb -` cannot remove the mark that ends a diskless transfer.
fn is_padding(mut rest: impl BufRead) -> io::Result<bool> {
    let mut start = Vec::new();
    (&mut rest).take(END_MARK_BYTES as u64).read_to_end(&mut start)?;
    if start.len() == END_MARK_BYTES && start.iter().all(u8::is_ascii_hexdigit) {
        start.clear();
    }
    let mut bytes = BufReader::new(start.chain(rest)).bytes();
    Ok(bytes.find(|byte| !matches!(byte, Ok(0))).transpose()?.is_none())
}

fn read_commands(
    name: &str,
    mut reader: aof::Reader<impl BufRead>,
    visit: &mut dyn FnMut(Item) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    loop {
        match reader.next_unit() {
            Ok(Some(unit)) => visit(Item::Unit(unit))?,
            Ok(None) => return Ok(()),
            Err(error @ aof::Error::Truncated(_)) => {
                bail!("{name}: {error}; 'redis-check-aof --fix' cuts the file at that offset")
            }
            Err(error) => bail!("{name}: {error}"),
        }
    }
}

/// Reads a file from its start, and counts and sums the bytes.
struct Counted<'a> {
    file: &'a Opened,
    offset: u64,
    done: &'a Cell<u64>,
    checksum: &'a Cell<u32>,
}

impl Read for Counted<'_> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        let wanted = (self.file.length - self.offset).min(bytes.len() as u64) as usize;
        let read = self.file.file.read_at(&mut bytes[..wanted], self.offset)?;
        let mut hasher = crc32fast::Hasher::new_with_initial(self.checksum.get());
        hasher.update(&bytes[..read]);
        self.checksum.set(hasher.finalize());
        self.offset += read as u64;
        self.done.set(self.done.get() + read as u64);
        Ok(read)
    }
}
