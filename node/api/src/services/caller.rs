//! Who sends a request, and which call it is an attempt of.
//!
//! A verified key fixes the account. On an open cluster the credential only selects the account and
//! the region, and distinguishes callers. Must not know what a service does with them.

use http::request::Parts;
use tristream_aws::request::{self, Credential};
use tristream_proto::domain::{FirstAttempt, is_account, is_region};
use tristream_services::access;

use super::kinesis::Api;
use super::retry;

/// Stands for every caller with temporary credentials. No access key ID has a slash.
const TEMPORARY: &str = "/temporary";

/// Who sends a request.
#[derive(Clone, Copy)]
pub struct Caller<'a> {
    /// The access key if it has 12 digits, or else the cluster's account.
    pub account: &'a str,
    /// The region in the scope of the signature, or else the cluster's region.
    pub region: &'a str,
    /// Who signed, in a form that is the same for all attempts of a call: the access key ID, or
    /// empty without a signature. Temporary credentials can be renewed between two attempts, so
    /// they all have one value here. Their calls still differ in `call_id`, which is random.
    pub signer: &'a str,
    /// The ID that the client sends with every attempt of this call.
    pub call_id: Option<&'a str>,
    /// The request's mark, if it has a `call_id` and begins a call: see `retry::begins_call`.
    pub first_attempt: Option<FirstAttempt>,
    /// The ARN of a verified caller.
    pub arn: Option<&'a str>,
    /// Its admitted call, for permissions that only the operation can name.
    pub call: Option<&'a access::Call>,
    /// The account that a signed header names. Only the root key may act in another than its own.
    pub(super) named_account: Option<&'a str>,
    /// The head of the request.
    pub(super) parts: &'a Parts,
}

impl<'a> Caller<'a> {
    /// Reads the head of a request. `cluster` supplies the defaults, which are empty until the node
    /// has joined.
    pub(super) fn of(parts: &'a Parts, cluster: Option<&'a Api>) -> Caller<'a> {
        let credential = Credential::of(parts);
        let key = credential.map_or("", |credential| credential.access_key);
        let region = credential.and_then(|credential| credential.region);
        let named = parts.headers.get(tristream_proto::sigv4::ACCOUNT_HEADER);
        let (own_account, own_region) =
            cluster.map_or(("", ""), |api| (&*api.account, &*api.region));

        let call_id = retry::call_id(parts);
        let first_attempt = match cluster {
            Some(api) if call_id.is_some() && retry::begins_call(parts) => {
                Some(FirstAttempt::minted(api.entropy.u64()))
            }
            _ => None,
        };

        Caller {
            account: if is_account(key) { key } else { own_account },
            region: region.filter(|region| is_region(region)).unwrap_or(own_region),
            signer: if request::has_session_token(parts) { TEMPORARY } else { key },
            call_id,
            first_attempt,
            arn: None,
            call: None,
            parts,
            named_account: named.and_then(|it| it.to_str().ok()).filter(|it| is_account(it)),
        }
    }

    /// The caller as far as `call` has verified it.
    pub(super) fn of_call(self, call: &'a access::Call) -> Caller<'a> {
        let Some(principal) = call.principal() else { return Caller { call: Some(call), ..self } };
        let account = match self.named_account {
            Some(named) if principal.is_root() => named,
            _ => &principal.account,
        };
        Caller { account, arn: Some(&principal.arn), call: Some(call), ..self }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use http::Request;

    use super::*;
    use crate::services::kinesis::Call;
    use crate::services::kinesis::fake::Fake;

    const INVOCATION: &str = "amz-sdk-invocation-id";
    const INVOCATION_ELSEWHERE: &str = "aws-sdk-invocation-id";
    const SESSION_TOKEN: &str = "x-amz-security-token";

    fn call(uri: &str, headers: &[(&str, &[u8])]) -> Call {
        let mut request = Request::builder().uri(uri);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        Call::new(Caller::of(&request.body(()).unwrap().into_parts().0, None), Bytes::new())
    }

    fn caller(header: &str) -> String {
        call("/", &[("authorization", header.as_bytes())]).caller
    }

    #[test]
    fn the_caller_is_the_access_key_of_the_signature() {
        let scope = "20261121/us-east-1/kinesis/aws4_request";
        for header in [
            format!("AWS4-HMAC-SHA256 Credential=AKID/{scope}, SignedHeaders=host, Signature=0"),
            format!("AWS4-HMAC-SHA256 SignedHeaders=host,Credential=AKID/{scope},Signature=0"),
            format!("  AWS4-ECDSA-P256-SHA256   Credential=AKID/{scope}"),
        ] {
            assert_eq!(caller(&header), "AKID", "{header}");
        }
        for none in ["", "Basic QUtJRA==", "AWS4-HMAC-SHA256", "AWS4-HMAC-SHA256 Credential=/x"] {
            assert_eq!(caller(none), "", "{none}");
        }
        let long = "K".repeat(1_000);
        let cut = caller(&format!("AWS4-HMAC-SHA256 Credential={long}/x"));
        assert_eq!(cut.len(), 128);
    }

    #[test]
    fn a_presigned_request_names_its_caller_in_the_query() {
        let uri =
            "/?X-Amz-Algorithm=AWS4-HMAC-SHA256&X-Amz-Credential=AKID%2F2026%2Fus&X-Amz-Date=1";
        assert_eq!(call(uri, &[]).caller, "AKID");
        assert_eq!(call("/?X-Amz-Credential=AKID/2026", &[]).caller, "AKID");
        assert_eq!(call("/?Credential=AKID/2026", &[]).caller, "");
        let header: &[u8] = b"AWS4-HMAC-SHA256 Credential=OTHER/2026";
        assert_eq!(call(uri, &[("authorization", header)]).caller, "OTHER");
    }

    #[test]
    fn the_scope_of_the_signature_names_account_and_region() {
        let parts = |uri: &str, header: Option<&str>| {
            let request = Request::builder().uri(uri);
            let request = match header {
                Some(header) => request.header("authorization", header),
                None => request,
            };
            request.body(()).unwrap().into_parts().0
        };
        let api = Fake::new().api();
        let scope = |uri, header| {
            let parts = parts(uri, header);
            let Caller { account, region, .. } = Caller::of(&parts, Some(&api));
            format!("{account} {region}")
        };
        let signed = "AWS4-HMAC-SHA256 Credential=123456789012/20261121/eu-west-1/kinesis/aws4_request, Signature=0";
        assert_eq!(scope("/", Some(signed)), "123456789012 eu-west-1");
        let query =
            "/?X-Amz-Credential=AKID%2F20261121%2Feu-west-1%2Fkinesis%2Faws4_request&X-Amz-Date=1";
        assert_eq!(scope(query, None), "000000000000 eu-west-1");
        for header in ["AWS4-HMAC-SHA256 Credential=AKID", "AWS4-HMAC-SHA256 Credential=1/2026/a:b"]
        {
            assert_eq!(scope("/", Some(header)), "000000000000 us-east-1");
        }
        assert_eq!(scope("/", None), "000000000000 us-east-1");
    }

    #[test]
    fn callers_with_temporary_credentials_are_one_and_nobody_else() {
        let with = |token: &[u8]| {
            let signature: &[u8] = b"AWS4-HMAC-SHA256 Credential=ASIA/2026";
            call("/", &[("authorization", signature), (SESSION_TOKEN, token)]).caller
        };
        assert_eq!(with(b"token"), TEMPORARY);
        assert_eq!(with(b"\xff"), TEMPORARY);
        assert_eq!(with(b""), "ASIA", "an empty token is none");
        let query = |token: &str| {
            let uri = format!("/?X-Amz-Credential=ASIA%2F2026&X-Amz-Security-Token={token}");
            call(&uri, &[]).caller
        };
        assert_eq!([query("token"), query("")], [TEMPORARY, "ASIA"]);
        assert_eq!(caller(&format!("AWS4-HMAC-SHA256 Credential={TEMPORARY}/2026")), "");
    }

    #[test]
    fn an_invocation_is_any_text_and_nothing_else() {
        let invocation = |value: &[u8]| call("/", &[(INVOCATION, value)]).invocation;
        assert_eq!(invocation(b"7f-a b"), Some("7f-a b".to_owned()));
        assert_eq!(invocation("ü".as_bytes()), Some("ü".to_owned()));
        assert_eq!(invocation(b"\xff"), None);
        assert_eq!(call("/", &[]).invocation, None);
        let both: [(&str, &[u8]); 2] = [(INVOCATION_ELSEWHERE, b"b"), (INVOCATION, b"a")];
        assert_eq!(call("/", &both).invocation, Some("a".to_owned()));
        assert_eq!(call("/", &both[..1]).invocation, Some("b".to_owned()));
    }
}
