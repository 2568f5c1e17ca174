//! Clock skew and slow syncs for real processes: builds and controls the `LD_PRELOAD` library in
//! `shim.c`.

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

/// Controls the faults of each node, through a file that the node's preloaded library reads.
pub struct Shim {
    files: Vec<File>,
    variables: Vec<Vec<(String, String)>>,
}

impl Shim {
    /// Builds the library.
    ///
    /// # Errors
    ///
    /// If the C compiler is missing or fails.
    pub fn new(dir: &Path, nodes: usize) -> Result<Self, String> {
        let library = dir.join("shim.so");
        let source = concat!(env!("CARGO_MANIFEST_DIR"), "/src/process/shim.c");
        let compiler = std::env::var("CC").unwrap_or("cc".into());
        let mut command = Command::new(&compiler);
        command.args(["-O2", "-Wall", "-Werror", "-shared", "-fPIC", source, "-ldl", "-o"]);
        let built = command.arg(&library).output().map_err(|e| format!("{compiler}: {e}"))?;
        if !built.status.success() {
            return Err(format!("{compiler}: {}", String::from_utf8_lossy(&built.stderr)));
        }
        let mut this = Self { files: Vec::new(), variables: Vec::new() };
        for at in 0..nodes {
            let path = dir.join(format!("trouble-{at}"));
            this.files.push(File::create_new(&path).map_err(|error| error.to_string())?);
            this.tell(at, 0, 0);
            this.tell(at, 8, 0);
            this.tell(at, 16, 0);
            let variables = [("LD_PRELOAD", &library), ("NEMESIS_TROUBLE", &path)];
            let text = |(name, path): (&str, &std::path::PathBuf)| {
                (name.to_owned(), path.to_str().unwrap().to_owned())
            };
            this.variables.push(variables.map(text).to_vec());
        }
        Ok(this)
    }

    /// Returns the environment variables that each node needs to load the library.
    pub fn variables(&self) -> Vec<Vec<(String, String)>> {
        self.variables.clone()
    }

    fn tell(&self, node: usize, offset: u64, value: i64) {
        self.files[node].write_all_at(&value.to_ne_bytes(), offset).unwrap();
    }

    /// Sets the offset of a node's wall clock from the true time. A negative value sets it back.
    pub fn set_clock(&self, node: usize, ahead_ms: i64) {
        self.tell(node, 0, ahead_ms);
    }

    /// Makes a node's event loop stall each time that it has read its clocks.
    pub fn set_stall(&self, node: usize, stall: Duration) {
        self.tell(node, 16, i64::try_from(stall.as_millis()).unwrap());
    }

    /// Makes a node's syncs take this much longer.
    pub fn set_sync(&self, node: usize, longer: Duration) {
        self.tell(node, 8, i64::try_from(longer.as_millis()).unwrap());
    }
}
