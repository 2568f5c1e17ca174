//! The definition of an index: the parsed arguments of FT.CREATE.

use super::field::{Field, FieldType, KeyType, Options};
use super::stem::Analyser;
use super::terms::{self, StopWords};
use super::words::{Words, bad_arguments, check_limit, shown, unknown_argument, unsupported};
use crate::keyspace::primitives::reply::Reply;

/// The longest name or alias of an index.
pub(crate) const NAME_BYTES_MAX: usize = 1024;
const FIELDS_MAX: usize = 1024;
const BYTES_MAX: usize = 256 << 10;

/// The options of Redis that are refused.
const UNSUPPORTED: &str = "FILTER LANGUAGE_FIELD SCORE_FIELD PAYLOAD_FIELD TEMPORARY NOOFFSETS \
                           NOFIELDS SKIPINITIALSCAN INDEXALL";

#[derive(Clone, Debug)]
pub(crate) struct Definition {
    /// The arguments from the name on. Snapshots store these.
    pub(crate) words: Vec<Vec<u8>>,
    /// The bytes that count toward the memory limit.
    pub(crate) footprint: usize,
    /// Without `LANGUAGE`, the cluster's default at the time of FT.CREATE decides it.
    pub(crate) analyser: Analyser,
    /// Whether the arguments include `LANGUAGE`.
    pub(crate) has_language: bool,
    /// The name of the first feature in this definition that needs feature level 7.
    pub(crate) level_7_part: Option<&'static str>,
    pub(crate) key_type: KeyType,
    /// At least one.
    pub(crate) prefixes: Vec<Vec<u8>>,
    pub(crate) score: f64,
    pub(crate) stop_words: StopWords,
    /// The options that save or reserve memory in Redis, for features that raftkv does not have.
    pub(crate) hints: Vec<String>,
    pub(crate) fields: Vec<Field>,
}

impl Definition {
    /// Parses `name option... SCHEMA field...`.
    pub(crate) fn parse(args: &[&[u8]]) -> Result<Self, Reply> {
        let bytes: usize = args.iter().map(|arg| 1 + arg.len()).sum();
        check_limit("the size of the index definition in bytes", bytes, BYTES_MAX)?;
        let mut definition = Self {
            words: args.iter().map(|arg| arg.to_vec()).collect(),
            footprint: 64 * args.len() + 2 * bytes,
            analyser: Analyser::English,
            has_language: false,
            level_7_part: None,
            key_type: KeyType::Hash,
            prefixes: Vec::new(),
            score: 1.0,
            stop_words: StopWords::Default,
            hints: Vec::new(),
            fields: Vec::new(),
        };
        let mut words = Words(args);
        check_limit(
            "the length of the name in bytes",
            words.value("FT.CREATE")?.len(),
            NAME_BYTES_MAX,
        )?;
        while !words.accept("SCHEMA") {
            definition.parse_option(&mut words)?;
        }
        if definition.prefixes.is_empty() {
            definition.prefixes.push(Vec::new());
        }
        if words.0.is_empty() {
            return Err(Reply::error("Fields arguments are missing"));
        }
        while !words.0.is_empty() {
            let field = Field::parse(&mut words, definition.key_type)?;
            if definition.field(&field.name).is_some() {
                let name = shown(&field.name);
                return Err(Reply::error(format!("Duplicate field in schema - {name}")));
            }
            if matches!(field.field_type, FieldType::Geo) {
                definition.level_7_part.get_or_insert("the field type GEO");
            }
            definition.fields.push(field);
            check_limit("the number of fields", definition.fields.len(), FIELDS_MAX)?;
        }
        Ok(definition)
    }

    fn parse_option(&mut self, words: &mut Words<'_, '_>) -> Result<(), Reply> {
        let option = words.keyword().ok_or(Reply::error("No schema found"))?;
        match option.as_str() {
            "ON" if words.accept("HASH") => self.key_type = KeyType::Hash,
            "ON" if words.accept("JSON") => self.key_type = KeyType::Json,
            "ON" => return Err(bad_arguments("ON", "Expected HASH or JSON")),
            "PREFIX" => {
                self.prefixes = words.list("PREFIX")?.iter().map(|it| it.to_vec()).collect()
            }
            "SCORE" => {
                self.score = words.number("SCORE")?;
                if !(0.0..=1.0).contains(&self.score) {
                    return Err(bad_arguments("SCORE", "Expected a number between 0 and 1"));
                }
            }
            "LANGUAGE" => {
                self.analyser = match words.accept("NONE") {
                    true => Analyser::Plain,
                    false => words.language().map(|()| Analyser::English)?,
                };
                self.has_language = true;
                self.level_7_part = Some("the FT.CREATE option LANGUAGE");
            }
            "STOPWORDS" => {
                let list = words.list("STOPWORDS")?.iter();
                self.stop_words =
                    StopWords::Custom(list.map(|it| terms::fold(it).into()).collect());
            }
            "MAXTEXTFIELDS" | "NOHL" | "NOFREQS" => self.hints.push(option),
            _ if UNSUPPORTED.split(' ').any(|name| name == option) => {
                return Err(unsupported(&format!("the FT.CREATE option {option}")));
            }
            _ => return Err(unknown_argument(&option)),
        }
        Ok(())
    }

    /// Returns the definition with further fields.
    pub(crate) fn with_fields(&self, args: &[&[u8]]) -> Result<Self, Reply> {
        let words: Vec<&[u8]> = self.words.iter().map(Vec::as_slice).chain(args.to_vec()).collect();
        // The arguments must start a field, not continue the last one.
        Field::parse(&mut Words(args), self.key_type)?;
        Ok(Self { analyser: self.analyser, ..Self::parse(&words)? })
    }

    /// Returns the arguments for an export. LANGUAGE follows the name only if the index has
    /// stemming, so that the others look like those of earlier releases.
    pub(crate) fn exported_words(&self) -> impl Iterator<Item = &[u8]> {
        let has_language = self.words[1].eq_ignore_ascii_case(b"LANGUAGE");
        let language =
            (self.analyser == Analyser::English).then_some([&b"LANGUAGE"[..], b"english"]);
        let rest = self.words[if has_language { 3 } else { 1 }..].iter().map(Vec::as_slice);
        std::iter::once(self.name()).chain(language.into_iter().flatten()).chain(rest)
    }

    pub(crate) fn name(&self) -> &[u8] {
        &self.words[0]
    }

    /// Returns the position of the field with a name.
    pub(crate) fn field(&self, name: &[u8]) -> Option<usize> {
        self.fields.iter().position(|field| field.name == name)
    }

    /// Returns the positions of the indexed TEXT fields.
    pub(crate) fn text_fields(&self) -> impl Iterator<Item = usize> {
        (0..self.fields.len()).filter(|at| self.fields[*at].is_searched_text())
    }

    pub(crate) fn stems(&self, field: &Field) -> bool {
        self.analyser == Analyser::English
            && field.is_searched_text()
            && !field.has(Options::NOSTEM)
    }

    pub(crate) fn covers(&self, key: &[u8]) -> bool {
        self.prefixes.iter().any(|prefix| key.starts_with(prefix))
    }
}

impl PartialEq for Definition {
    fn eq(&self, other: &Self) -> bool {
        self.words == other.words && self.analyser == other.analyser
    }
}

impl Eq for Definition {}
