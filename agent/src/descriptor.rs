//! Descriptor files, through which programs discover the agents that run on the same machine.
//!
//! [`quorate_server::descriptor`] has the details.

pub use quorate_server::descriptor::{
    DESCRIPTOR_BYTES_MAX, DESCRIPTORS_MAX, Descriptor, DescriptorError, Found, Published, RUNTIME_DIR_VARIABLE,
    candidates, find, runtime_dir,
};
