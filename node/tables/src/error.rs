//! Why a request fails. A failed request has no effect.

use std::fmt::Display;
use std::io;

use tristream_aws::validate::ValidationError;
use tristream_aws::{Exception, echo};

use crate::Response;

pub(crate) type Result<T, E = Error> = std::result::Result<T, E>;

#[derive(Debug)]
pub(crate) enum Error {
    /// A `ValidationException` with this message.
    Invalid(String),
    /// Any other exception.
    Refused(Response),
    /// The rows cannot be read, or are damaged.
    Io(io::Error),
}

impl Error {
    pub(crate) fn invalid(message: impl Display) -> Error {
        Error::Invalid(echo(&message.to_string()).to_owned())
    }

    /// A `ValidationException` with DynamoDB's usual introduction.
    pub(crate) fn parameter(message: impl Display) -> Error {
        Error::invalid(format_args!("One or more parameter values were invalid: {message}"))
    }

    pub(crate) fn named(name: &'static str, message: impl Display) -> Error {
        Exception::new(name).with_message(echo(&message.to_string())).into()
    }

    /// A parameter asks for a feature that is not served.
    pub(crate) fn unsupported(feature: &str) -> Error {
        Error::Invalid(unsupported(feature))
    }

    pub(crate) fn into_response(self) -> io::Result<Response> {
        match self {
            Error::Invalid(message) => Ok(Exception::validation().with_message(message).into()),
            Error::Refused(response) => Ok(response),
            Error::Io(error) => Err(error),
        }
    }
}

/// The message that refuses a feature by name.
pub(crate) fn unsupported(feature: &str) -> String {
    format!(
        "Tristream does not support {feature}. It serves only the part of DynamoDB that stream \
         consumers need for leases and checkpoints."
    )
}

impl From<Exception> for Error {
    fn from(exception: Exception) -> Error {
        Error::Refused(exception.into())
    }
}

impl From<ValidationError> for Error {
    fn from(error: ValidationError) -> Error {
        Error::invalid(error.into_message())
    }
}

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Error {
        Error::Io(error)
    }
}
