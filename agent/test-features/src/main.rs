//! Does nothing. A package needs a target, and this one exists only for its manifest.

fn main() {}
