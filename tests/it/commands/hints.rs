//! Makes common mistakes and checks that each error names its cause and fix.
