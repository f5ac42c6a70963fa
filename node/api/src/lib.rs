//! Everything that a node serves over HTTP: the AWS [`services`], the admin routes and the
//! console's pages.
//!
//! [`mod@http`] owns the connections, and each operation is one file that calls the router. Must
//! not know the controllers.

pub mod http;
pub mod services;
