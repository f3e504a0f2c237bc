//! Reads the VM definitions and archives of other hypervisors, and writes OVA files.
