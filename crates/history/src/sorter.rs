//! An external merge sort for operations. It spills sorted runs to a temporary file and merges them
//! while reading.
//!
//! The checker sorts instead of keeping state, so each sweep holds only a few lines. Only gaps and
//! requests without a response stay in memory, because any such request may explain any higher gap.
//! They are as rare as kills.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;
use std::fs::File;
use std::io::{self, BufReader, BufWriter, Read, Seek as _};
use std::sync::Arc;

use highwater_common::{platform, random};

use crate::op::{Op, SortKey};

/// The read buffer size for each run.
const READ_BYTES: usize = 32 * 1024;
const WRITE_BYTES: usize = 256 * 1024;

/// Collects operations in any order.
#[derive(Debug)]
pub(crate) struct Sorter {
    sort_key: fn(&Op) -> SortKey,
    /// The number of operations kept in memory before they spill.
    buffered_max: usize,
    buffered: Vec<Op>,
    spilled: Option<Spilled>,
}

#[derive(Debug)]
struct Spilled {
    file: BufWriter<File>,
    /// The file offset at which each run ends. The first run starts at 0.
    ends: Vec<u64>,
}

impl Sorter {
    /// Creates a sorter with the given sort key and memory budget.
    pub(crate) fn new(sort_key: fn(&Op) -> SortKey, memory_bytes: usize) -> Self {
        Self {
            sort_key,
            buffered_max: (memory_bytes / size_of::<Op>()).max(1),
            buffered: Vec::new(),
            spilled: None,
        }
    }

    /// Adds an operation, and first spills a run if memory is full.
    pub(crate) fn add(&mut self, op: Op) -> io::Result<()> {
        if self.buffered.len() == self.buffered_max {
            self.spill()?;
        }
        self.buffered.push(op);
        Ok(())
    }

    fn spill(&mut self) -> io::Result<()> {
        self.buffered.sort_unstable_by_key(self.sort_key);
        let spilled = match &mut self.spilled {
            Some(spilled) => spilled,
            none => none.insert(Spilled {
                file: BufWriter::with_capacity(WRITE_BYTES, scratch_file()?),
                ends: Vec::new(),
            }),
        };
        let mut before = Op::default();
        for op in self.buffered.drain(..) {
            op.write(&before, &mut spilled.file)?;
            before = op;
        }
        let end = spilled.file.stream_position()?;
        spilled.ends.push(end);
        Ok(())
    }

    /// Returns all operations in sorted order.
    pub(crate) fn sorted(mut self) -> io::Result<SortedStream> {
        self.buffered.sort_unstable_by_key(self.sort_key);
        let mut runs = vec![Run::InMemory(self.buffered.into_iter())];
        if let Some(spilled) = self.spilled {
            let file = spilled.file.into_inner();
            let file = Arc::new(file.map_err(io::IntoInnerError::into_error)?);
            let mut start = 0;
            for end in spilled.ends {
                let slice = FileSlice {
                    file: Arc::clone(&file),
                    start,
                    end,
                };
                runs.push(Run::Spilled {
                    from: BufReader::with_capacity(READ_BYTES, slice),
                    before: Op::default(),
                });
                start = end;
            }
        }
        let mut heads = BinaryHeap::with_capacity(runs.len());
        for (index, run) in runs.iter_mut().enumerate() {
            if let Some(op) = run.next()? {
                heads.push(Reverse(Head::new(self.sort_key, index, op)));
            }
        }
        Ok(SortedStream {
            sort_key: self.sort_key,
            runs,
            heads,
        })
    }
}

/// Creates an unlinked temporary file. It disappears when it is closed, even if the process is
/// killed.
pub(crate) fn scratch_file() -> io::Result<File> {
    let suffix = u128::from_le_bytes(random::bytes());
    let path = std::env::temp_dir().join(format!("highwater-verify-{suffix:032x}"));
    let file = platform::new_private_file().read(true).open(&path)?;
    std::fs::remove_file(&path)?;
    Ok(file)
}

/// A sorted stream of operations, merged from all runs.
#[derive(Debug)]
pub(crate) struct SortedStream {
    sort_key: fn(&Op) -> SortKey,
    runs: Vec<Run>,
    heads: BinaryHeap<Reverse<Head>>,
}

impl SortedStream {
    /// Returns the next operation without consuming it.
    pub(crate) fn peek(&self) -> Option<&Op> {
        self.heads.peek().map(|Reverse(head)| &head.op)
    }

    /// Consumes and returns the next operation.
    pub(crate) fn next(&mut self) -> io::Result<Option<Op>> {
        let Some(mut head) = self.heads.peek_mut() else {
            return Ok(None);
        };
        let Reverse(Head { run, op, .. }) = *head;
        let following = match self.runs.get_mut(run) {
            Some(run) => run.next()?,
            None => None,
        };
        match following {
            Some(following) => *head = Reverse(Head::new(self.sort_key, run, following)),
            None => drop(PeekMut::pop(head)),
        }
        Ok(Some(op))
    }

    /// Consumes and returns the next operation if it belongs to this sequence.
    pub(crate) fn next_of(&mut self, sequence: u32) -> io::Result<Option<Op>> {
        if self.peek().is_some_and(|next| next.sequence == sequence) {
            self.next()
        } else {
            Ok(None)
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Head {
    sort_key: SortKey,
    run: usize,
    op: Op,
}

impl Head {
    fn new(sort_key: fn(&Op) -> SortKey, run: usize, op: Op) -> Self {
        Self {
            sort_key: sort_key(&op),
            run,
            op,
        }
    }
}

impl Ord for Head {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        (self.sort_key, self.run).cmp(&(other.sort_key, other.run))
    }
}

impl PartialOrd for Head {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

#[derive(Debug)]
enum Run {
    InMemory(std::vec::IntoIter<Op>),
    Spilled {
        from: BufReader<FileSlice>,
        before: Op,
    },
}

impl Run {
    fn next(&mut self) -> io::Result<Option<Op>> {
        match self {
            Self::InMemory(ops) => Ok(ops.next()),
            Self::Spilled { from, before } => {
                if from.buffer().is_empty() && from.get_ref().is_read() {
                    return Ok(None);
                }
                *before = Op::read(before, from)?;
                Ok(Some(*before))
            }
        }
    }
}

/// A byte range of a shared file, with its own read position.
#[derive(Debug)]
struct FileSlice {
    file: Arc<File>,
    start: u64,
    end: u64,
}

impl FileSlice {
    fn is_read(&self) -> bool {
        self.start == self.end
    }
}

impl Read for FileSlice {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let left = usize::try_from(self.end - self.start).unwrap_or(usize::MAX);
        let length = into.len().min(left);
        let into = into.get_mut(..length).unwrap_or_default();
        let read = platform::read_at(&self.file, into, self.start)?;
        self.start += u64::try_from(read).unwrap_or(0);
        Ok(read)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn spilled_sort_matches_in_memory_sort(
            times in prop::collection::vec((0..3_u32, any::<u64>()), 0..40),
            buffered in 1..9_usize,
        ) {
            let ops: Vec<Op> = (0..)
                .zip(&times)
                .map(|(entry, (sequence, sent_ns))| Op { sequence: *sequence, sent_ns: *sent_ns, entry, ..Op::default() })
                .collect();
            let mut sorter = Sorter::new(Op::by_sent, buffered * size_of::<Op>());
            for op in &ops {
                sorter.add(*op).unwrap();
            }
            let mut expected = ops;
            expected.sort_unstable_by_key(Op::by_sent);

            let mut sorted = sorter.sorted().unwrap();
            let mut found = Vec::new();
            while let Some(op) = sorted.next().unwrap() {
                found.push(op);
            }

            prop_assert_eq!(found, expected);
        }
    }
}
