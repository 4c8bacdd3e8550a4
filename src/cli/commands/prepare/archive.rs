//! Builds a tar archive in the POSIX ustar format.

/// Headers and file contents are padded to a multiple of this size.
const BLOCK_BYTES: usize = 512;

/// A tar archive in memory, in which root owns every entry. A path must fit in 100 bytes.
pub(super) struct Archive {
    bytes: Vec<u8>,
    /// The modification time of all entries, in seconds since the Unix epoch.
    modified: i64,
}

impl Archive {
    pub(super) fn new(modified: i64) -> Self {
        Self {
            bytes: Vec::new(),
            modified,
        }
    }

    pub(super) fn add_directory(&mut self, path: &str, mode: u32) {
        self.add('5', path, mode, &[]);
    }

    pub(super) fn add_file(&mut self, path: &str, mode: u32, content: &[u8]) {
        self.add('0', path, mode, content);
    }

    fn add(&mut self, kind: char, path: &str, mode: u32, content: &[u8]) {
        let size = content.len();
        let modified = self.modified;
        // The user id and the group id of the owner.
        let root = 0;
        let before = format!(
            "{path:\0<100}{mode:07o}\0{root:07o}\0{root:07o}\0{size:011o}\0{modified:011o}\0"
        );
        // The type, an empty link target, and the format's name and version.
        let after = format!("{kind:\0<101}ustar\0{version}", version = "00");
        // The checksum counts its own field as 8 spaces.
        let summed = format!("{before}        {after}");
        let checksum: u32 = summed.bytes().map(u32::from).sum();
        self.append(format!("{before}{checksum:06o}\0 {after}").as_bytes());
        self.append(content);
    }

    fn append(&mut self, bytes: &[u8]) {
        self.bytes.extend_from_slice(bytes);
        let padded = self.bytes.len().next_multiple_of(BLOCK_BYTES);
        self.bytes.resize(padded, 0);
    }

    /// Appends the 2 empty blocks that end an archive, and returns its bytes.
    pub(super) fn finish(mut self) -> Vec<u8> {
        self.append(&[0; 2 * BLOCK_BYTES]);
        self.bytes
    }
}
