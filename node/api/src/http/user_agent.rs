//! Tells Node.js from other clients, because they need different ends of a connection.
//!
//! The JavaScript SDK 3.999 retries an abandoned call only after a reset, and the Go SDK 1 only
//! after an orderly close. Must not know how a connection is closed.

/// What the JavaScript SDKs 3 and 2 call themselves, and the `fetch` of Node.js.
const NODEJS_PRODUCTS: [&str; 3] = ["aws-sdk-js", "aws-sdk-nodejs", "node"];

/// Whether the value of a `User-Agent` header names a client, and not one of Node.js.
pub fn names_other_than_nodejs(user_agent: &[u8]) -> bool {
    let text = String::from_utf8_lossy(user_agent);
    let is_of_nodejs = |word: &str| {
        let product = word.split_once('/').map_or(word, |(product, _version)| product);
        NODEJS_PRODUCTS.contains(&product)
    };

    !text.trim().is_empty() && !text.split_whitespace().any(is_of_nodejs)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_named_client_outside_nodejs_is_another_one() {
        for (user_agent, is_other) in [
            ("aws-sdk-go/1.55.8 (go1.24; linux; amd64)", true),
            ("Boto3/1.45.0 md/Botocore#1.45.0 app/node-exporter", true),
            ("aws-sdk-js/3.999.0 ua/2.1 lang/js md/nodejs#20.20.2", false),
            ("shop/1 aws-sdk-js/3.999.0", false),
            ("aws-sdk-nodejs/2.1693.0 linux/v20.20.2 promise", false),
            ("node", false),
            (" ", false),
        ] {
            assert_eq!(names_other_than_nodejs(user_agent.as_bytes()), is_other, "{user_agent}");
        }
    }
}
