//! What the protocols need to know about a service, and the responses that follow from it.
//!
//! Invariant: a response has the protocol of its request, and so does an error.

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Response, StatusCode};

use crate::{Exception, Members, Protocol, request, xml};

/// The traits of a service, as its Smithy model states them.
#[derive(Clone, Copy, Debug)]
pub struct Model {
    /// Its name in messages.
    pub name: &'static str,
    /// Its name in the scope of a signature.
    pub signing_name: &'static str,
    /// The protocols that it speaks. The first is assumed if a request indicates none.
    pub protocols: &'static [Protocol],
    /// Its name in the header `X-Amz-Target` and in the paths of RPC v2.
    pub target_prefix: Option<&'static str>,
    /// The field `Version` of its forms.
    pub version: Option<&'static str>,
    /// The namespace of its XML responses.
    pub xml_namespace: Option<&'static str>,
    /// The most bytes that a body may have after decompression.
    pub body_bytes_max: usize,
    /// The most values that one request may have. This keeps memory in proportion to the body.
    pub values_max: usize,
}

impl Model {
    /// A service that speaks at least one protocol.
    pub const fn new(
        name: &'static str,
        signing_name: &'static str,
        protocols: &'static [Protocol],
    ) -> Model {
        assert!(!protocols.is_empty(), "a service needs a protocol");
        Model {
            name,
            signing_name,
            protocols,
            target_prefix: None,
            version: None,
            xml_namespace: None,
            body_bytes_max: 4 << 20,
            values_max: 65_536,
        }
    }

    /// Sets the name in targets.
    #[must_use]
    pub const fn with_target_prefix(self, prefix: &'static str) -> Model {
        Model { target_prefix: Some(prefix), ..self }
    }

    /// Sets what the Query protocol needs.
    #[must_use]
    pub const fn with_query(self, version: &'static str, xml_namespace: &'static str) -> Model {
        Model { version: Some(version), xml_namespace: Some(xml_namespace), ..self }
    }

    /// Sets the limits on a request, which are otherwise 4 MiB and 65,536 values.
    #[must_use]
    pub const fn with_limits(self, body_bytes_max: usize, values_max: usize) -> Model {
        Model { body_bytes_max, values_max, ..self }
    }

    /// Whether the service speaks a protocol.
    pub fn speaks(&self, protocol: Protocol) -> bool {
        self.protocols.contains(&protocol)
    }

    /// The protocol of the service that has the content type of a request.
    pub fn protocol_of(&self, headers: &HeaderMap) -> Option<Protocol> {
        let content_type = request::content_type(headers);
        self.protocols.iter().copied().find(|protocol| protocol.content_type() == content_type)
    }

    /// The response of an operation that succeeded. `output` is `None` if the operation has no
    /// output shape.
    pub fn success(
        &self,
        protocol: Protocol,
        operation: &str,
        output: Option<&Members>,
        request_id: &str,
    ) -> Response<Bytes> {
        let body = match (protocol, output) {
            (Protocol::Query, _) => xml::success(self.xml_namespace, operation, output, request_id),
            (_, Some(output)) => protocol.encode(output),
            (_, None) if protocol.has_target() => protocol.encode(&Members::new()),
            (_, None) => Vec::new(),
        };
        protocol.response(StatusCode::OK, body)
    }

    /// The response to a request that failed.
    pub fn error(
        &self,
        protocol: Protocol,
        exception: &Exception,
        request_id: &str,
    ) -> Response<Bytes> {
        let body = match protocol {
            Protocol::Query => xml::error(self.xml_namespace, exception, request_id),
            _ => protocol.encode(&exception.members()),
        };
        let mut response = protocol.response(exception.status, body);
        let mut add = |name: &'static str, value: &str| {
            if let Ok(value) = HeaderValue::from_str(value) {
                response.headers_mut().insert(name, value);
            }
        };
        if protocol == Protocol::RestJson {
            add("x-amzn-errortype", exception.name);
        }
        // Applications that were written for the Query protocol still look for its codes.
        if protocol != Protocol::Query && self.speaks(Protocol::Query) {
            add("x-amzn-query-error", &format!("{};{}", exception.query_code, exception.fault()));
        }
        response
    }
}

#[cfg(test)]
mod tests {
    use super::Protocol::*;
    use super::*;

    const PLAIN: Model = Model::new("Plain", "plain", &[Json11, Cbor11, RestJson]);
    const OLD: Model = Model::new("Old", "old", &[Query, Json10, RpcV2Cbor]).with_query("1", "ns");

    /// The status, the headers and the body on one line.
    fn shown(response: &Response<Bytes>) -> String {
        let headers = response.headers().iter();
        let headers = headers.map(|(name, value)| format!("{name}={} ", value.to_str().unwrap()));
        let body = response.body().escape_ascii().to_string().replace("\\\"", "\"");
        format!("{} {}{body}", response.status().as_u16(), String::from_iter(headers))
    }

    #[test]
    fn each_protocol_has_its_form_of_an_error() {
        let busy = Exception::unavailable().with_message("a<b");
        let json = r#"{"__type":"ServiceUnavailableException","message":"a<b"}"#;
        let cbor = r"\xa2f__typex\x1bServiceUnavailableExceptiongmessageca<b";
        let compatible = "x-amzn-query-error=ServiceUnavailable;Receiver";
        let xml = "<ErrorResponse xmlns=\"ns\"><Error><Type>Receiver</Type><Code>ServiceUnavailable</Code>\
                   <Message>a&lt;b</Message></Error><RequestId>id</RequestId></ErrorResponse>\\n";
        for (model, protocol, expected) in [
            (PLAIN, Json11, format!("application/x-amz-json-1.1 {json}")),
            (PLAIN, Cbor11, format!("application/x-amz-cbor-1.1 {cbor}")),
            (PLAIN, RestJson, format!("application/json x-amzn-errortype={} {json}", busy.name)),
            (OLD, Json10, format!("application/x-amz-json-1.0 {compatible} {json}")),
            (
                OLD,
                RpcV2Cbor,
                format!("application/cbor smithy-protocol=rpc-v2-cbor {compatible} {cbor}"),
            ),
            (OLD, Query, format!("text/xml {xml}")),
        ] {
            let got = shown(&model.error(protocol, &busy, "id"));
            assert_eq!(got, format!("503 content-type={expected}"));
        }
    }

    #[test]
    fn each_protocol_has_its_form_of_no_output() {
        let xml = "content-type=text/xml <GetResponse xmlns=\"ns\"><ResponseMetadata><RequestId>id</RequestId>\
                   </ResponseMetadata></GetResponse>\\n";
        for (protocol, expected) in [
            (Json10, "content-type=application/x-amz-json-1.0 {}"),
            (RpcV2Cbor, "smithy-protocol=rpc-v2-cbor "),
            (RestJson, "content-type=application/json "),
            (Query, xml),
        ] {
            assert_eq!(shown(&OLD.success(protocol, "Get", None, "id")), format!("200 {expected}"));
        }
    }
}
