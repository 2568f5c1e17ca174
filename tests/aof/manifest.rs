//! The manifest of an AOF directory.

use raftkv_cli::aof::manifest;

fn parse(text: &str) -> Result<String, String> {
    let names = manifest::parse(text.as_bytes())?;
    Ok(names.iter().map(|name| name.escape_ascii().to_string()).collect::<Vec<_>>().join("|"))
}

#[test]
fn base_file_comes_first_and_history_is_left_out() {
    let text = "file two seq 2 type i\nfile old seq 1 type h\nfile base seq 2 type b\n\
                file ten seq 10 type i startoffset 7 endoffset 9\n";
    assert_eq!(parse(text).unwrap(), "base|two|ten");
    assert_eq!(parse("file only seq 1 type i\n").unwrap(), "only");
}

#[test]
fn layout_of_an_edited_manifest_does_not_matter() {
    let text = "\u{feff}# comment\r\n\r\n  type b\tseq 1  file file \r\nfile é seq 1 type i";
    assert_eq!(parse(text).unwrap(), r"file|\xc3\xa9");
    assert_eq!(parse("# comment\rfile a seq 1 type b\rfile b seq 1 type i\r").unwrap(), "a|b");
}

#[test]
fn quoted_name_has_the_escapes_that_redis_writes() {
    let names = manifest::parse(br#"file "a b\"\\\n\r\t\a\b\xff" seq 1 type b"#).unwrap();
    assert_eq!(names, [b"a b\"\\\n\r\t\x07\x08\xff"]);
}

#[test]
fn error_has_the_line_number() {
    for (line, problem) in [
        ("seq 2 type i", "'file' is missing"),
        ("file a seq 2 type i file b seq 3 type i", "'file' is repeated"),
        ("file a type i", "'seq' is missing"),
        ("file a seq 2 type", "'type' is missing"),
        ("file a seq -2 type i", "'seq' is not a number"),
        ("file a seq 2 type x", "'type' is not b, i or h"),
        ("file a seq 2 type b", "there are two base files"),
        ("file a seq 1 type i", "the incremental files are out of order"),
        ("file first seq 2 type i", "the file is listed twice"),
        ("file base seq 2 type i", "the file is listed twice"),
        (r#"file "a seq 2 type i"#, "a quote is not closed"),
        ("file ../a seq 2 type i", "the file is outside the directory"),
        (r#"file "\x2fa" seq 2 type i"#, "the file is outside the directory"),
        ("file .. seq 2 type i", "the file is outside the directory"),
        (r#"file "" seq 2 type i"#, "the file is outside the directory"),
    ] {
        let text = format!("file base seq 1 type b\r\nfile first seq 1 type i\r{line}\n");
        assert_eq!(parse(&text), Err(format!("line 3: {problem}")));
    }
    for text in ["", "# comment\n", "file old seq 1 type h\n"] {
        assert_eq!(parse(text).unwrap_err(), "it lists no files");
    }
}
