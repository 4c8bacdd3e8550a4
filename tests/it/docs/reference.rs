//! Checks the documentation against the command line.
