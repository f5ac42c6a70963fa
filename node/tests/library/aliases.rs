//! The paths of release 0.4.0 (commit 0cdde0a) that exist as aliases.

#![allow(unused_imports)]

use tristream_node::api::{
    Api as _, BASE64 as _, Call as _, Error as _, Event as _, Events as _, Members as _,
    Operation as _, Put as _, Reply as _, Streams as _, TextMap as _, Value as _,
};
use tristream_node::metrics::processor_seconds as _;
use tristream_node::reshard::autoscale_rule::hot_key as _;
use tristream_node::router::observed as _;
use tristream_node::upgrade::first_rise as _;
