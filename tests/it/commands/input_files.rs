//! Reads histories and other input files as users save them, and past their size limits.
