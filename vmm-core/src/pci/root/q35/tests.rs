//! The bus of a Q35 machine without KVM.
