//! What the inputs of all operations have in common: the JSON body, constraints on members, and the
//! table's name.

use serde::de::DeserializeOwned;
use tristream_aws::validate::{Checks, Pattern, Text};
use tristream_aws::{Exception, echo};

use crate::error::{Error, Result};
use crate::layout::{self, Table};
use crate::value::{INVALID, TOO_DEEP};
use crate::{Call, Draft, store};

/// The longest body. It also bounds the memory of a parsed request.
const BODY_BYTES_MAX: usize = 4 << 20;
/// Begins the names of the tables that only the cluster itself may change.
pub(crate) const RESERVED_PREFIX: &str = "tristream.";

static NAME_PATTERN: Pattern = Pattern::new("[a-zA-Z0-9_.-]+");
/// The name of a table or an index.
pub(crate) static NAME: Text = Text::new(3, 255).matching(&NAME_PATTERN);

/// Parses the body. Unknown members are ignored, as in DynamoDB.
pub(crate) fn body<T: DeserializeOwned>(call: &Call) -> Result<T> {
    if call.body.len() > BODY_BYTES_MAX {
        return Err(Error::invalid("Request size has exceeded the maximum allowed size of 4 MiB"));
    }
    let malformed = |text: &str| Exception::serialization().with_message(echo(text)).into();
    if !call.body.trim_ascii_start().starts_with(b"{") {
        return Err(malformed("The request body must be a JSON object"));
    }
    serde_json::from_slice(&call.body).map_err(|error| {
        let text = error.to_string();
        let cause = text.rsplit_once(" at line ").map_or(text.as_str(), |(cause, _)| cause);
        if let Some(message) = cause.strip_prefix(INVALID) {
            Error::invalid(message)
        } else if let Some(member) = cause.strip_prefix("missing field `") {
            let (first, rest) = member.trim_end_matches('`').split_at(1);
            missing(&(first.to_lowercase() + rest))
        } else if cause == "recursion limit exceeded" {
            Error::invalid(TOO_DEEP)
        } else {
            malformed(&text)
        }
    })
}

fn missing(path: &str) -> Error {
    Error::invalid(format!(
        "1 validation error detected: Value null at '{path}' failed to satisfy constraint: Member \
         must not be null"
    ))
}

pub(crate) fn required<T>(path: &str, value: Option<T>) -> Result<T> {
    value.ok_or_else(|| missing(path))
}

/// Fails with the violations that `find` reports.
pub(crate) fn check(find: impl FnOnce(&mut Checks)) -> Result<()> {
    let mut checks = Checks::new();
    find(&mut checks);
    Ok(checks.finish()?)
}

pub(crate) fn one_of(path: &str, value: Option<&str>, names: &[&str]) -> Result<()> {
    check(|checks| checks.one_of(path, value, names))
}

/// A list or a map must have from one to `max` members.
pub(crate) fn count(path: &str, length: usize, max: usize) -> Result<()> {
    check(|checks| checks.length(path, length, &format_args!("[{length} members]"), 1, max))
}

/// A table as a request names it.
pub(crate) struct TableName {
    /// The name or the ARN. Responses repeat it.
    pub given: String,
    pub name: String,
    /// The key of the table's row.
    pub key: Vec<u8>,
}

impl TableName {
    /// A table that the request only reads.
    pub(crate) fn to_read(call: &Call, given: Option<String>) -> Result<TableName> {
        let given = required("tableName", given)?;
        check(|checks| checks.length("tableName", given.len(), &given, 0, 1024))?;
        let name = match given.strip_prefix("arn:") {
            Some(arn) => name_in_arn(call, arn)?,
            None => &given,
        };
        check(|checks| checks.text("tableName", Some(name), NAME))?;
        let key = layout::table_key(&call.account, &call.region, name);
        Ok(TableName { name: name.to_owned(), key, given })
    }

    /// A table that the request may change.
    pub(crate) fn to_write(call: &Call, given: Option<String>) -> Result<TableName> {
        let table = TableName::to_read(call, given)?;
        if table.name.starts_with(RESERVED_PREFIX) && !call.is_internal {
            return Err(denied(format!(
                "Tables whose names begin with '{RESERVED_PREFIX}' belong to the cluster and are \
                 read-only: {}",
                table.name
            )));
        }
        Ok(table)
    }

    /// DynamoDB does not name a missing table in operations on items.
    pub(crate) fn load_for_items(&self, rows: &Draft<'_>) -> Result<Table> {
        store::table(rows, &self.key)?.ok_or_else(|| {
            Error::named("ResourceNotFoundException", "Requested resource not found")
        })
    }

    pub(crate) fn load(&self, rows: &Draft<'_>) -> Result<Table> {
        store::table(rows, &self.key)?.ok_or_else(|| {
            let message = format!("Requested resource not found: Table: {} not found", self.name);
            Error::named("ResourceNotFoundException", message)
        })
    }
}

fn name_in_arn<'a>(call: &Call, arn: &'a str) -> Result<&'a str> {
    let parts: Vec<&str> = arn.splitn(5, ':').collect();
    let name = parts.last().and_then(|resource| resource.strip_prefix("table/"));
    let (&[_, "dynamodb", region, account, _], Some(name)) = (&parts[..], name) else {
        return Err(Error::invalid(format!("Invalid TableArn: arn:{arn}")));
    };
    if region != call.region || account != call.account {
        return Err(denied(format!(
            "The table arn:{arn} is not in the caller's account {} and region {}",
            call.account, call.region
        )));
    }
    Ok(name)
}

fn denied(message: String) -> Error {
    Error::named("AccessDeniedException", message)
}
