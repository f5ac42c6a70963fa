//! The wire protocols of AWS services. This crate knows no service.
