//! The fuzz target for lists, exports and dumps.

use std::io::{self, Read};

use highwater_server::sql::Dialect;

use super::{List, Purpose, dump};

/// Returns one byte per read, so that the input has a buffer boundary at every position.
pub(super) struct Trickle<'a>(pub(super) &'a [u8]);

impl Read for Trickle<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.by_ref().take(1).read(buffer)
    }
}

/// Reads the bytes in every format. A dump must give one result however its bytes arrive.
pub(crate) fn marks(bytes: &[u8]) {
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
