//! Imports lists of marks as spreadsheets and database clients write them.
