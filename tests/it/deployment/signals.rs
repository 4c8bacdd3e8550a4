//! Tests the drain delay and the signals that a node handles.
