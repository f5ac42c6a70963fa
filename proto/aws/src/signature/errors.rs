//! The errors of authentication. All have the status 400 and their own code in the Query protocol.

use tristream_proto::sigv4::ALGORITHM;

use crate::{Exception, echo};

/// The access key does not exist or is no longer valid.
pub fn unknown_key() -> Exception {
    Exception::new("UnrecognizedClientException")
        .with_query_code("InvalidClientTokenId")
        .with_message("The security token included in the request is invalid")
}

pub(super) fn missing() -> Exception {
    Exception::new("MissingAuthenticationTokenException")
        .with_query_code("MissingAuthenticationToken")
        .with_message("Missing Authentication Token")
}

pub(super) fn incomplete(message: impl ToString) -> Exception {
    Exception::new("IncompleteSignatureException")
        .with_query_code("IncompleteSignature")
        .with_message(message)
}

pub(super) fn invalid(message: impl ToString) -> Exception {
    Exception::new("InvalidSignatureException")
        .with_query_code("SignatureDoesNotMatch")
        .with_message(message)
}

pub(super) fn mismatch() -> Exception {
    invalid(
        "The request signature we calculated does not match the signature you provided. Check your AWS Secret Access \
         Key and signing method. Consult the service documentation for details.",
    )
}

pub(super) fn unsigned(quoted_name: &str) -> Exception {
    invalid(format!("{quoted_name} must be a 'SignedHeader' in the AWS Authorization."))
}

pub(super) fn algorithm(name: &str) -> Exception {
    let hint = if name.starts_with("AWS4-ECDSA-") { " SigV4a is not supported." } else { "" };
    incomplete(format!("Unsupported AWS 'algorithm': '{}'.{hint} Use '{ALGORITHM}'.", echo(name)))
}
