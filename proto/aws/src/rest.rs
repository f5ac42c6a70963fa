//! The routes of REST services, in which the method and the path name the operation.
//!
//! The labels of the path and the parameters of the query become members of the input, beside those
//! of the body.

use http::StatusCode;
use http::request::Parts;

use crate::{Members, Value};

/// Where an operation is served.
#[derive(Clone, Copy, Debug)]
pub struct Route {
    method: &'static str,
    path: &'static str,
    status: StatusCode,
}

impl Route {
    /// A route whose operation returns `status` if it succeeds. In `path`, a segment such as
    /// `{Name}` is a label: it matches any segment that is not empty.
    pub const fn new(method: &'static str, path: &'static str, status: StatusCode) -> Route {
        Route { method, path, status }
    }

    /// The status of a successful response.
    pub fn status(&self) -> StatusCode {
        self.status
    }

    /// Whether a request is for this route. A trailing slash is ignored, because SDKs differ in it.
    pub fn matches(&self, parts: &Parts) -> bool {
        let mut sent = segments(parts.uri.path());
        let fits = |own: &str| {
            sent.next().is_some_and(|it| label(own).map_or(it == own, |_| !it.is_empty()))
        };
        parts.method == self.method && segments(self.path).all(fits) && sent.next().is_none()
    }

    /// Adds the query's parameters and the path's labels to the input of a request that `matches`.
    /// Labels come last, so that nothing else in the request can replace them.
    pub fn bind(&self, parts: &Parts, input: &mut Members) {
        let query = parts.uri.query().unwrap_or_default();
        for (name, value) in form_urlencoded::parse(query.as_bytes()) {
            input.push(name.into_owned(), Value::Untyped(value.into_owned()));
        }
        for (own, sent) in segments(self.path).zip(segments(parts.uri.path())) {
            if let Some(name) = label(own) {
                let value = percent_encoding::percent_decode_str(sent).decode_utf8_lossy();
                input.push(name.to_owned(), Value::Untyped(value.into_owned()));
            }
        }
    }
}

fn segments(path: &str) -> impl Iterator<Item = &str> {
    path.strip_suffix('/').unwrap_or(path).split('/')
}

fn label(segment: &str) -> Option<&str> {
    segment.strip_prefix('{')?.strip_suffix('}')
}

#[cfg(test)]
mod tests {
    use http::Request;
    use proptest::prelude::*;

    use super::*;
    use crate::testing;

    const ROUTE: Route = Route::new("PUT", "/v1/things/{Id}", StatusCode::ACCEPTED);

    fn parts(method: &str, uri: &str) -> Parts {
        Request::builder().method(method).uri(uri).body(()).unwrap().into_parts().0
    }

    #[test]
    fn the_method_and_every_segment_must_match() {
        for path in ["/v1/things/a", "/v1/things/a/", "/v1/things/a%2Fb?x=/"] {
            assert!(ROUTE.matches(&parts("PUT", path)), "{path}");
        }
        for path in
            ["/", "/v1/things", "/v1/things/", "/v1/things//", "/v1/things/a/b", "/v2/things/a"]
        {
            assert!(!ROUTE.matches(&parts("PUT", path)), "{path}");
        }
        assert!(!ROUTE.matches(&parts("GET", "/v1/things/a")));
    }

    #[test]
    fn labels_and_parameters_become_members() {
        let mut input = Members::new().with("Id", "of the body");
        ROUTE.bind(&parts("PUT", "/v1/things/a+b&c=d?Id=x&Max=5&key=k+1&key=k2"), &mut input);
        assert_eq!(input.text("Id").unwrap().as_deref(), Some("a+b&c=d"));
        assert_eq!(input.integer("Max").unwrap(), Some(5));
        assert_eq!(input.repeated("key").collect::<Vec<_>>(), ["k 1", "k2"]);
    }

    proptest! {
        #![proptest_config(testing::seeded())]

        #[test]
        fn any_label_comes_back(id in testing::text()) {
            let escaped: String = id.bytes().map(|byte| format!("%{byte:02X}")).collect();
            let parts = parts("PUT", &format!("/v1/things/{escaped}"));
            let mut input = Members::new();
            prop_assert_eq!(ROUTE.matches(&parts), !id.is_empty());
            ROUTE.bind(&parts, &mut input);
            prop_assert_eq!(input.text("Id").unwrap().unwrap_or_default(), id);
        }

        #[test]
        fn any_uri_is_bound(rest in "[a/%+&=?f0]{0,12}") {
            ROUTE.bind(&parts("PUT", &format!("/v1/things/{rest}")), &mut Members::new());
        }
    }
}
