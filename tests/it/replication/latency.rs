//! Tests clusters on slow networks and slow disks, with default settings.
