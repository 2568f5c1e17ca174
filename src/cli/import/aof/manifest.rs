//! The manifest of an AOF directory, which Redis writes from version 7.
//!
//! ```text
//! file appendonly.aof.2.base.rdb seq 2 type b        b: base · i: incremental · h: history
//! ```

use std::collections::BTreeSet;

use raftkv_support::text::decode_lines;

/// Returns the names of the base file and the incremental files, in the order of loading.
///
/// # Errors
///
/// A description of the damage, with the line number.
pub fn parse(text: &[u8]) -> Result<Vec<Vec<u8>>, String> {
    let (mut base, mut increments) = (None, Vec::<(u64, Vec<u8>)>::new());
    let mut listed = BTreeSet::new();
    for (line, number) in decode_lines(text).split(|byte| *byte == b'\n').zip(1..) {
        let error = |problem: &str| format!("line {number}: {problem}");
        if matches!(line.trim_ascii().first(), None | Some(b'#')) {
            continue;
        }
        let words = split(line).ok_or_else(|| error("a quote is not closed"))?;
        let field = |name: &str| {
            let mut pairs =
                words.as_chunks::<2>().0.iter().filter(|pair| pair[0] == name.as_bytes());
            match (pairs.next(), pairs.next()) {
                (Some(pair), None) => Ok(pair[1].clone()),
                (None, _) => Err(error(&format!("'{name}' is missing"))),
                _ => Err(error(&format!("'{name}' is repeated"))),
            }
        };
        let (name, kind) = (field("file")?, field("type")?);
        let sequence = String::from_utf8(field("seq")?).ok().and_then(|text| text.parse().ok());
        let sequence = sequence.ok_or_else(|| error("'seq' is not a number"))?;
        if name.contains(&b'/') || matches!(&name[..], b"" | b"." | b"..") {
            return Err(error("the file is outside the directory"));
        }
        match &kind[..] {
            b"h" => {}
            _ if !listed.insert(name.clone()) => return Err(error("the file is listed twice")),
            b"b" if base.is_none() => base = Some(name),
            b"b" => return Err(error("there are two base files")),
            b"i" if increments.last().is_none_or(|(last, _)| *last < sequence) => {
                increments.push((sequence, name));
            }
            b"i" => return Err(error("the incremental files are out of order")),
            _ => return Err(error("'type' is not b, i or h")),
        }
    }
    let names: Vec<_> = base.into_iter().chain(increments.into_iter().map(|it| it.1)).collect();
    if names.is_empty() { Err("it lists no files".to_owned()) } else { Ok(names) }
}

/// Splits a line at white space. A word in double quotes may have escapes such as `\"` and `\xff`.
fn split(line: &[u8]) -> Option<Vec<Vec<u8>>> {
    let (mut words, mut bytes) = (Vec::new(), line.iter().copied());
    while let Some(first) = bytes.find(|byte| !byte.is_ascii_whitespace()) {
        if first != b'"' {
            let rest = bytes.by_ref().take_while(|byte| !byte.is_ascii_whitespace());
            words.push(std::iter::once(first).chain(rest).collect());
            continue;
        }
        let mut word = Vec::new();
        while let byte = bytes.next()?
            && byte != b'"'
        {
            word.push(if byte == b'\\' { unescape(&mut bytes)? } else { byte });
        }
        words.push(word);
    }
    Some(words)
}

fn unescape(bytes: &mut impl Iterator<Item = u8>) -> Option<u8> {
    Some(match bytes.next()? {
        b'x' => {
            u8::from_str_radix(str::from_utf8(&[bytes.next()?, bytes.next()?]).ok()?, 16).ok()?
        }
        b'a' => 7,
        b'b' => 8,
        b'n' => b'\n',
        b'r' => b'\r',
        b't' => b'\t',
        other => other,
    })
}
