//! Decodes the hashes of Redis 8.10 whose field names are in a template, apart from their values.
//!
//! ```text
//! opcode 242 = template ID | length | string*: names        before the keys of a file
//! type 29    = names | string: a listpack of an unused ID and the values
//! type 30    = string: a listpack of the template ID and the values
//! type 31    = names | string*: values
//! type 32    = template ID | string*: values
//! names      = 0 | string: a listpack of names  ·  1 | length | string*
//! ```
//!
//! A template has at least one name, and its names ascend by length and then by their bytes. A
//! hash has one value for each name.

use std::collections::BTreeMap;
use std::io::BufRead;
use std::sync::Arc;

use crate::keyspace::primitives::reply::Reply;
use crate::keyspace::primitives::varint;
use crate::keyspace::rdb::decode::chunks::Chunker;
use crate::keyspace::rdb::decode::source::{Fault, Source};
use crate::keyspace::rdb::decode::types::TemplateForm;
use crate::keyspace::rdb::listpack::{Listpack, Packed, Position};
use crate::keyspace::rdb::part::element::{Element, Texts};

/// The memory for all templates of a file, and what is counted for each beside its names.
const TEMPLATES_BYTES_MAX: usize = 256 << 20;
const TEMPLATE_OVERHEAD_BYTES: usize = 96;
/// Each hash repeats the names of its template. Together, these repetitions may take a fixed
/// allowance and a multiple of the input so far, so that the output stays linear in the input.
const REPEATED_BYTES_ALLOWED: u64 = 64 << 20;
const EXPANSION_MAX: u64 = 1024;

const NAMES_IN_LISTPACK: u64 = 0;
const NAMES_AS_STRINGS: u64 = 1;
const WRONG_COUNT: Fault = Fault::Damaged("a hash does not have one value for each template field");

/// The names of a template, as [`Texts`] reads them.
type Names = Arc<[u8]>;

/// The templates of one file, by ID.
#[derive(Debug, Default)]
pub(crate) struct Templates {
    by_id: BTreeMap<u64, Names>,
    bytes: usize,
    repeated_bytes: u64,
}

impl Templates {
    /// Reads the operands of the opcode that defines a template.
    pub(crate) fn define(&mut self, source: &mut Source<impl BufRead>) -> Result<(), Fault> {
        let id = source.number()?;
        let names = read_names(source, TEMPLATES_BYTES_MAX.saturating_sub(self.bytes))?;
        self.bytes += TEMPLATE_OVERHEAD_BYTES + names.len();
        match self.by_id.insert(id, names) {
            Some(_) => Err(Fault::Other(format!("hash template {id} is defined twice"))),
            None => Ok(()),
        }
    }

    /// Returns the names for a hash at this offset of the input.
    fn names(&mut self, id: u64, offset: u64) -> Result<Names, Fault> {
        let names = self.by_id.get(&id);
        let names = names.ok_or_else(|| Fault::Other(format!("hash template {id} is missing")))?;
        self.repeated_bytes += names.len() as u64;
        let excess = self.repeated_bytes.saturating_sub(REPEATED_BYTES_ALLOWED);
        if excess / EXPANSION_MAX > offset {
            let text = format!("hash templates expand the data more than {EXPANSION_MAX} times");
            return Err(Fault::Unsupported(text));
        }
        Ok(Arc::clone(names))
    }
}

/// Collects the names of a template, and checks their order and size.
struct NamesBuilder {
    bytes: Vec<u8>,
    last_length: usize,
    bytes_max: usize,
}

impl NamesBuilder {
    fn new(bytes_max: usize) -> Self {
        Self { bytes: Vec::new(), last_length: 0, bytes_max }
    }

    fn push(&mut self, name: &[u8]) -> Result<(), Fault> {
        let last = &self.bytes[self.bytes.len() - self.last_length..];
        if !self.bytes.is_empty() && (last.len(), last) >= (name.len(), name) {
            return Err(Fault::Damaged("the fields of a hash template are out of order"));
        }
        if self.bytes.len() + name.len() >= self.bytes_max {
            return Err(too_large());
        }
        varint::put_bytes(&mut self.bytes, name);
        self.last_length = name.len();
        Ok(())
    }

    fn finish(self) -> Result<Names, Fault> {
        if self.bytes.is_empty() {
            return Err(Fault::Damaged("a hash template has no fields"));
        }
        Ok(self.bytes.into())
    }
}

fn too_large() -> Fault {
    Fault::Unsupported("the field names in hash templates take too much memory".to_owned())
}

fn invalid_listpack(_: Reply) -> Fault {
    Fault::Damaged("invalid listpack")
}

fn read_names(source: &mut Source<impl BufRead>, bytes_max: usize) -> Result<Names, Fault> {
    let (mut names, mut name) = (NamesBuilder::new(bytes_max), Vec::new());
    for _ in 0..source.count()? {
        source.string(&mut name, bytes_max)?.map_err(|_| too_large())?;
        names.push(&name)?;
    }
    names.finish()
}

fn read_packed_names(source: &mut Source<impl BufRead>, bytes_max: usize) -> Result<Names, Fault> {
    let (mut names, mut packed) = (NamesBuilder::new(bytes_max), Vec::new());
    source.string(&mut packed, bytes_max)?.map_err(|_| too_large())?;
    let mut entries = Listpack::new(&packed).map_err(invalid_listpack)?;
    while let Some(name) = entries.next().map_err(invalid_listpack)? {
        names.push(&name.text())?;
    }
    names.finish()
}

/// Reads the names that a hash carries itself.
fn read_own_names(source: &mut Source<impl BufRead>, bytes_max: usize) -> Result<Names, Fault> {
    match source.number()? {
        NAMES_IN_LISTPACK => read_packed_names(source, bytes_max),
        NAMES_AS_STRINGS => read_names(source, bytes_max),
        other => Err(Fault::Unsupported(format!("unknown format {other} of hash field names"))),
    }
}

/// The progress through one hash.
#[derive(Debug)]
pub(in crate::keyspace::rdb::decode) struct TemplateDecoder {
    names: Names,
    /// The offset of the next name in `names`.
    next_name: usize,
    /// The current value, or the listpack of all values.
    values: Vec<u8>,
    /// The position of the next value, if the values are in a listpack.
    position: Option<Position>,
}

impl TemplateDecoder {
    pub(in crate::keyspace::rdb::decode) fn new(
        form: TemplateForm,
        source: &mut Source<impl BufRead>,
        templates: &mut Templates,
        output: &mut Chunker,
    ) -> Result<Self, Fault> {
        let mut names = match (form.has_names, form.is_packed) {
            (true, _) => read_own_names(source, output.bounds.packed_bytes_max)?,
            (false, false) => templates.names(source.number()?, source.offset())?,
            (false, true) => Names::default(),
        };
        let (mut values, mut position) = (Vec::new(), None);
        if form.is_packed {
            output.read_packed(source, &mut values)?;
            if output.is_refused() {
                // The listpack was skipped, so no value is left to read.
                return Ok(Self { names: Names::default(), next_name: 0, values, position });
            }
            let mut entries = Listpack::new(&values).map_err(invalid_listpack)?;
            let id = entries.number().map_err(invalid_listpack)?;
            if !form.has_names {
                names = templates.names(id.cast_unsigned(), source.offset())?;
            }
            position = Some(entries.position());
        }
        Ok(Self { names, next_name: 0, values, position })
    }

    /// Decodes one field. Returns false once the hash has ended.
    pub(in crate::keyspace::rdb::decode) fn advance(
        &mut self,
        source: &mut Source<impl BufRead>,
        output: &mut Chunker,
    ) -> Result<bool, Fault> {
        let mut names = Texts(&self.names[self.next_name..]);
        let name = names.next();
        self.next_name = self.names.len() - names.0.len();
        if let Some(position) = &mut self.position {
            let mut entries = Listpack::new(&self.values).map_err(invalid_listpack)?;
            entries.seek(*position);
            match (name, entries.next().map_err(invalid_listpack)?) {
                (Some(name), Some(value)) => {
                    output.push(Element::Field { name, value: &value.text(), deadline: None });
                }
                (None, None) => {}
                _ => return Err(WRONG_COUNT),
            }
            *position = entries.position();
        } else if let Some(name) = name {
            output.read_text(source, &mut self.values)?;
            output.push(Element::Field { name, value: &self.values, deadline: None });
        }
        Ok(name.is_some())
    }
}
