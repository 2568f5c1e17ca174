//! Writes one HTML file that plays a trace with the console's player.
//!
//! A browser loads no modules from a `file:` address. So the page has an import map, in which each
//! module is a `data:` address. Such a module cannot import by a relative path, so the imports are
//! rewritten to the names in the map.

use std::collections::BTreeMap;
use std::path::PathBuf;

use anyhow::{Context, Result};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};

use crate::{read, root};

const STYLES: [&str; 2] = ["style.css", "diagram/diagram.css"];
/// The characters that are special in an address, a JSON string or a script element.
const ESCAPED: &AsciiSet = &CONTROLS.add(b'%').add(b'#').add(b'"').add(b'\\').add(b'<');

/// Returns the page for a trace in JSON.
pub fn render(trace: &str) -> Result<String> {
    let (page, console) =
        (root().join("tests/lab/page"), root().join("frontends/src/http/console"));
    let styles = STYLES.iter().map(|name| read(&console.join("page").join(name)));
    let styles = styles.collect::<Result<String>>()?;
    let mut modules = Modules::default();
    let main = modules.add(page.join("main.js"))?;
    let imports =
        Vec::from_iter(modules.addresses.iter().map(|(n, url)| format!("\"{n}\":\"{url}\"")));
    let head = format!(
        "<style>\n{styles}</style>\n\
         <script type=\"importmap\">{{\"imports\":{{{}}}}}</script>\n\
         <script type=\"module\">import \"{main}\";</script>\n\
         <script type=\"application/json\" id=\"trace\">{}</script>\n</head>",
        imports.join(",\n"),
        // The trace may quote a panic's message.
        trace.replace('<', "\\u003c")
    );
    Ok(read(&page.join("index.html"))?.replacen("</head>", &head, 1))
}

#[derive(Default)]
struct Modules {
    files: Vec<PathBuf>,
    /// The address of each module, by its name in the import map.
    addresses: BTreeMap<String, String>,
}

impl Modules {
    /// Adds a module and all that it imports, and returns its name.
    fn add(&mut self, file: PathBuf) -> Result<String> {
        let file =
            file.canonicalize().with_context(|| format!("cannot find {}", file.display()))?;
        let known = self.files.iter().position(|it| *it == file);
        let name = format!("module-{}", known.unwrap_or(self.files.len()));
        if known.is_some() {
            return Ok(name);
        }
        self.files.push(file.clone());
        let source = read(&file)?;
        let mut parts = source.split(" from \".");
        let mut text = parts.next().unwrap_or_default().to_owned();
        for part in parts {
            let (path, rest) = part.split_once('"').context("an import's path does not end")?;
            let imported = self.add(file.with_file_name(format!(".{path}")))?;
            text += &format!(" from \"{imported}\"{rest}");
        }
        let text = utf8_percent_encode(&text, ESCAPED);
        self.addresses.insert(name.clone(), format!("data:text/javascript;charset=utf-8,{text}"));
        Ok(name)
    }
}
