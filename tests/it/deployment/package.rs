//! Builds and installs the packages.
