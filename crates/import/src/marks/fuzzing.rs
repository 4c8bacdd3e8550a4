//! The fuzz target for lists, exports and dumps.

use std::io::{self, Read};

use highwater_sql::Dialect;

use super::{List, Purpose, dump};

/// Returns one byte per read, so that the input has a buffer boundary at every position.
pub(super) struct Trickle<'a>(pub(super) &'a [u8]);

impl Read for Trickle<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.by_ref().take(1).read(buffer)
    }
}

/// Reads the bytes as a file, and as the values of a row.
pub fn marks(bytes: &[u8]) {
    file(bytes);
    if let Some((id, data)) = bytes.split_first_chunk() {
        rows(u64::from_le_bytes(*id), data);
    }
}

/// Reads the bytes in every format. A dump must give one result however its bytes arrive.
pub(super) fn file(bytes: &[u8]) {
    let list = || List::new("f", Purpose::Marks, Vec::new());
    let text = String::from_utf8_lossy(bytes).replace('\0', "");
    if dump::detect(&text).is_none() {
        drop(list().parse(&text));
    }
    for dialect in [Dialect::Mysql, Dialect::Postgres] {
        let read = |source: &mut dyn Read| {
            let mut list = list();
            let read = dump::read(source, dialect, &mut list);
            format!("{read:?} {:?}", list.finish())
        };
        assert_eq!(read(&mut { bytes }), read(&mut Trickle(bytes)));
    }
}

/// Stores `id` between two copies of `data`, in each format of rows. The mark must be that id.
pub(super) fn rows(id: u64, data: &[u8]) {
    let standard = escape(data, &[(b'\'', "''")]);
    let escaped = escape(data, &[(b'\'', "\\'"), (b'\\', "\\\\")]);
    let copied = escape(data, &[(b'\n', "\\n"), (b'\t', "\\t"), (b'\\', "\\\\")]);
    for (dialect, data, rows) in [
        (
            Dialect::Postgres,
            &copied,
            "COPY t (b, id, a) FROM stdin;\n?\tID\t?\n?\t0\t9\n\\.\n",
        ),
        (
            Dialect::Postgres,
            &standard,
            "INSERT INTO t VALUES ('?', ID, '?'), (9, 0, '?');",
        ),
        (
            Dialect::Postgres,
            &escaped,
            "INSERT INTO t (a, b, id) VALUES (E'?', E'?', ID);",
        ),
        (
            Dialect::Mysql,
            &escaped,
            "INSERT INTO t VALUES (9,0,'?'),(_binary '?','ID','?');",
        ),
    ] {
        let text = format!(
            "CREATE SEQUENCE s; SELECT setval(s, 0);
             CREATE TABLE t (a text, id numeric DEFAULT nextval(s), b text) ENGINE=x; {}",
            rows.replace("ID", &id.to_string())
        );
        let parts: Vec<&[u8]> = text.split('?').map(str::as_bytes).collect();
        let bytes = parts.join(data.as_slice());
        let mut list = List::new("f", Purpose::Marks, Vec::new());
        assert!(dump::read(&mut Trickle(&bytes), dialect, &mut list).is_ok());
        let (marks, warnings) = list.finish().unwrap_or_default();
        let marks: Vec<_> = marks.iter().map(|mark| mark.number().get()).collect();
        assert_eq!(marks, [Some(id)], "{rows}");
        assert!(!warnings.concat().contains("not checked"), "{rows}");
    }
}

/// Replaces each listed byte with its escape sequence.
pub(super) fn escape(data: &[u8], escapes: &[(u8, &str)]) -> Vec<u8> {
    let escaped = |byte: &u8| match escapes.iter().find(|(other, _)| other == byte) {
        Some((_, text)) => text.as_bytes().to_vec(),
        None => vec![*byte],
    };
    data.iter().flat_map(escaped).collect()
}

#[test]
fn target_passes_on_its_corpus() {
    let corpus = concat!(env!("CARGO_MANIFEST_DIR"), "/../../fuzz/corpus/marks");
    let files: Vec<_> = std::fs::read_dir(corpus).unwrap().collect();

    assert!(files.len() >= 3);
    for file in files {
        marks(&std::fs::read(file.unwrap().path()).unwrap());
    }
}
