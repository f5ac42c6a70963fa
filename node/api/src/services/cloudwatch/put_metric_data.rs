//! PutMetricData: converts and checks the data as CloudWatch does, and adds them to the node's
//! metrics.
//!
//! Invariant: either all data of a request are valid, or none is recorded.

use tristream_aws::{ConversionError, Exception, Members, Value};
use tristream_base::metrics::{Metrics, Sample};

use crate::services::Outcome;

const DATA_MAX: usize = 1_000;
const DIMENSIONS_MAX: usize = 30;
const VALUES_MAX: usize = 150;
/// Characters of names, and of a dimension's value.
const NAME_MAX: usize = 255;
const VALUE_MAX: usize = 1_024;
const UNITS: [&str; 27] = [
    "Seconds",
    "Microseconds",
    "Milliseconds",
    "Bytes",
    "Kilobytes",
    "Megabytes",
    "Gigabytes",
    "Terabytes",
    "Bits",
    "Kilobits",
    "Megabits",
    "Gigabits",
    "Terabits",
    "Percent",
    "Count",
    "Bytes/Second",
    "Kilobytes/Second",
    "Megabytes/Second",
    "Gigabytes/Second",
    "Terabytes/Second",
    "Bits/Second",
    "Kilobits/Second",
    "Megabits/Second",
    "Gigabits/Second",
    "Terabits/Second",
    "Count/Second",
    "None",
];

struct Datum {
    metric_name: Option<String>,
    /// Names and values.
    dimensions: Vec<(Option<String>, Option<String>)>,
    value: Option<f64>,
    values: Vec<f64>,
    counts: Vec<f64>,
    statistic_values: Option<Statistics>,
    unit: Option<String>,
}

struct Statistics {
    sample_count: Option<f64>,
    sum: Option<f64>,
    minimum: Option<f64>,
    maximum: Option<f64>,
}

/// A datum that is valid.
#[derive(Debug, PartialEq)]
struct Report {
    namespace: String,
    metric: String,
    unit: String,
    dimensions: Vec<(String, String)>,
    sample: Sample,
}

/// Records the data of a request.
pub(super) async fn run(metrics: &Metrics, input: Members) -> Outcome {
    for Report { namespace, metric, unit, dimensions, sample } in check(input)? {
        let dimensions: Vec<_> =
            dimensions.iter().map(|(name, value)| (&**name, &**value)).collect();
        metrics.observe_reported(&namespace, &metric, &unit, &dimensions, sample);
    }
    Ok(None)
}

/// A list member without nulls. An absent list is the same as an empty one, which some SDKs send
/// instead.
pub(super) fn list<T>(
    input: &mut Members,
    name: &str,
    convert: fn(Value) -> Result<Option<T>, ConversionError>,
) -> Result<Vec<T>, Exception> {
    let null = || Exception::serialization().with_message(format!("{name} contains a null."));
    let items = input.list(name)?.unwrap_or_default();
    items.into_iter().map(|item| convert(item)?.ok_or_else(null)).collect()
}

/// The member `MetricData`.
fn take_data(input: &mut Members) -> Result<Vec<Datum>, Exception> {
    list(input, "MetricData", Value::into_structure)?.into_iter().map(Datum::take).collect()
}

/// All data of a request.
fn check(mut input: Members) -> Result<Vec<Report>, Exception> {
    let mut lists = vec![("MetricData".to_owned(), take_data(&mut input)?)];
    let entities = list(&mut input, "EntityMetricData", Value::into_structure)?;
    for (number, mut entity) in (1..).zip(entities) {
        lists.push((
            format!("EntityMetricData.member.{number}.MetricData"),
            take_data(&mut entity)?,
        ));
    }
    let namespace = text("Namespace", input.text("Namespace")?, NAME_MAX)?;
    if namespace.starts_with(':') {
        return Err(invalid("Namespace", "must not begin with a colon"));
    }
    let mut reports = Vec::new();
    for (place, list) in lists {
        for (number, datum) in (1..).zip(list) {
            if reports.len() == DATA_MAX {
                let text = format!("must not have more than {DATA_MAX} members");
                return Err(invalid("MetricData", &text));
            }
            reports.push(datum.check(&format!("{place}.member.{number}"), &namespace)?);
        }
    }
    if reports.is_empty() {
        return Err(missing("MetricData"));
    }
    Ok(reports)
}

impl Datum {
    fn take(mut input: Members) -> Result<Datum, Exception> {
        let dimension = |mut it: Members| Ok((it.text("Name")?, it.text("Value")?));
        let dimensions = list(&mut input, "Dimensions", Value::into_structure)?.into_iter();
        Ok(Datum {
            metric_name: input.text("MetricName")?,
            dimensions: dimensions.map(dimension).collect::<Result<_, ConversionError>>()?,
            value: input.float("Value")?,
            values: list(&mut input, "Values", Value::into_float)?,
            counts: list(&mut input, "Counts", Value::into_float)?,
            statistic_values: input
                .structure("StatisticValues")?
                .map(Statistics::take)
                .transpose()?,
            unit: input.text("Unit")?,
        })
    }

    fn check(self, at: &str, namespace: &str) -> Result<Report, Exception> {
        let unit = self.unit.unwrap_or_else(|| "None".to_owned());
        if !UNITS.contains(&unit.as_str()) {
            return Err(invalid(&format!("{at}.Unit"), "must be one of CloudWatch's units"));
        }

        let mut dimensions = Vec::new();
        for (number, (name, value)) in (1..).zip(self.dimensions) {
            let at = format!("{at}.Dimensions.member.{number}");
            if number > DIMENSIONS_MAX {
                return Err(invalid(&at, &format!("is more than {DIMENSIONS_MAX} allow")));
            }
            let name = text(&format!("{at}.Name"), name, NAME_MAX)?;
            dimensions.push((name, text(&format!("{at}.Value"), value, VALUE_MAX)?));
        }

        let sample = match (self.value, &self.values[..], self.statistic_values) {
            (Some(value), [], None) => Sample { count: 1.0, sum: value, maximum: value },
            (None, [], Some(statistics)) => statistics.check(at)?,
            (None, [], None) => return Err(missing(&format!("{at}.Value"))),
            (None, values, None) => several(at, values, &self.counts)?,
            _ => {
                let text = format!(
                    "The parameters {at}.Value, {at}.Values and {at}.StatisticValues exclude each other."
                );
                let exception = Exception::new("InvalidParameterCombinationException");
                return Err(exception
                    .with_query_code("InvalidParameterCombination")
                    .with_message(text));
            }
        };

        let is_good = |number: f64| number.abs() <= 2_f64.powi(360);
        if !(is_good(sample.sum) && is_good(sample.maximum) && is_good(sample.count)) {
            return Err(invalid(&format!("{at}.Value"), "must be between -2^360 and 2^360"));
        }
        if sample.count < 0.0 {
            return Err(invalid(&format!("{at}.Counts"), "must not be negative"));
        }

        let metric = text(&format!("{at}.MetricName"), self.metric_name, NAME_MAX)?;
        Ok(Report { namespace: namespace.to_owned(), metric, unit, dimensions, sample })
    }
}

/// Values, each with the number of times that it occurred.
fn several(at: &str, values: &[f64], counts: &[f64]) -> Result<Sample, Exception> {
    if values.len() > VALUES_MAX {
        return Err(invalid(
            &format!("{at}.Values"),
            &format!("must have 1 to {VALUES_MAX} members"),
        ));
    }
    if !counts.is_empty() && counts.len() != values.len() {
        return Err(invalid(&format!("{at}.Counts"), "must have as many members as Values"));
    }
    let mut sample = Sample { count: 0.0, sum: 0.0, maximum: f64::NEG_INFINITY };
    for (number, value) in values.iter().enumerate() {
        let count = counts.get(number).copied().unwrap_or(1.0);
        sample.count += count;
        sample.sum += value * count;
        sample.maximum = sample.maximum.max(*value);
    }
    Ok(sample)
}

impl Statistics {
    fn take(mut input: Members) -> Result<Statistics, Exception> {
        Ok(Statistics {
            sample_count: input.float("SampleCount")?,
            sum: input.float("Sum")?,
            minimum: input.float("Minimum")?,
            maximum: input.float("Maximum")?,
        })
    }

    fn check(self, at: &str) -> Result<Sample, Exception> {
        let part = |name: &str, number: Option<f64>| {
            number.ok_or_else(|| missing(&format!("{at}.StatisticValues.{name}")))
        };
        part("Minimum", self.minimum)?;
        Ok(Sample {
            count: part("SampleCount", self.sample_count)?,
            sum: part("Sum", self.sum)?,
            maximum: part("Maximum", self.maximum)?,
        })
    }
}

pub(super) fn text(
    name: &str,
    text: Option<String>,
    length_max: usize,
) -> Result<String, Exception> {
    let text = text.filter(|text| !text.is_empty()).ok_or_else(|| missing(name))?;
    if text.chars().count() > length_max {
        return Err(invalid(name, &format!("must not have more than {length_max} characters")));
    }
    Ok(text)
}

pub(super) fn missing(name: &str) -> Exception {
    Exception::new("MissingRequiredParameterException")
        .with_query_code("MissingParameter")
        .with_message(format!("The parameter {name} is required."))
}

pub(super) fn invalid(name: &str, rule: &str) -> Exception {
    Exception::invalid_parameter().with_message(format!("The parameter {name} {rule}."))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use tristream_aws::Protocol;

    use super::*;

    const MISSING: &str = "MissingRequiredParameterException";
    const INVALID: &str = "InvalidParameterValueException";
    const COMBINATION: &str = "InvalidParameterCombinationException";
    const UNREADABLE: &str = "SerializationException";

    fn check(input: Value) -> Result<Vec<Report>, Exception> {
        super::check(Protocol::Json10.decode(input.to_string().as_bytes(), usize::MAX)?)
    }

    fn datum(datum: Value) -> Result<Vec<Report>, Exception> {
        check(json!({"Namespace": "n", "MetricData": [datum]}))
    }

    fn sample(value: Value) -> Option<(f64, f64, f64)> {
        let Sample { count, sum, maximum } = datum(value).ok()?.pop()?.sample;
        Some((count, sum, maximum))
    }

    #[test]
    fn a_value_comes_in_three_forms() {
        assert_eq!(sample(json!({"MetricName": "m", "Value": "2.5"})), Some((1.0, 2.5, 2.5)));
        let several =
            json!({"MetricName": "m", "Values": [1, 5], "Counts": [3, 2], "Unit": "Count"});
        assert_eq!(sample(several), Some((5.0, 13.0, 5.0)));
        let statistics = json!({"SampleCount": 4, "Sum": 10, "Minimum": 1, "Maximum": 6});
        let statistics = json!({"MetricName": "m", "StatisticValues": statistics, "Timestamp": 1});
        assert_eq!(sample(statistics), Some((4.0, 10.0, 6.0)));
    }

    #[test]
    fn bad_data_are_refused_whole() {
        let name = |length: usize| "x".repeat(length);
        for (bad, kind) in [
            (json!({"Value": 1}), MISSING),
            (json!({"MetricName": "m"}), MISSING),
            (json!({"MetricName": "m", "StatisticValues": {"Sum": 1}}), MISSING),
            (json!({"MetricName": name(256), "Value": 1}), INVALID),
            (json!({"MetricName": "m", "Value": "NaN"}), INVALID),
            (json!({"MetricName": "m", "Value": 1e200}), INVALID),
            (json!({"MetricName": "m", "Value": 1, "Unit": "Parsecs"}), INVALID),
            (json!({"MetricName": "m", "Values": [1, 2], "Counts": [1]}), INVALID),
            (json!({"MetricName": "m", "Values": [1], "Counts": [-1]}), INVALID),
            (json!({"MetricName": "m", "Values": vec![1; 151]}), INVALID),
            (json!({"MetricName": "m", "Value": 1, "Values": [1]}), COMBINATION),
            (json!({"MetricName": "m", "Value": 1, "Dimensions": [{"Name": "d"}]}), MISSING),
            (
                json!({"MetricName": "m", "Value": 1, "Dimensions": vec![json!({"Name": "d", "Value": "v"}); 31]}),
                INVALID,
            ),
            (json!({"MetricName": "m", "Value": []}), UNREADABLE),
            (json!({"MetricName": "m", "Values": [null]}), UNREADABLE),
        ] {
            let good = json!({"MetricName": "m", "Value": 1});
            let got = check(json!({"Namespace": "n", "MetricData": [good, bad.clone()]}));
            assert_eq!(got.err().map(|failure| failure.name), Some(kind), "{bad}");
        }

        let many = json!({"Namespace": "n", "MetricData": vec![json!({"MetricName": "m", "Value": 1}); 1_001]});
        for (bad, kind) in [
            (json!({"MetricData": [{"MetricName": "m", "Value": 1}]}), MISSING),
            (json!({"Namespace": ":n", "MetricData": []}), INVALID),
            (json!({"Namespace": "n"}), MISSING),
            (many, INVALID),
            (json!(null), UNREADABLE),
        ] {
            assert_eq!(check(bad).err().map(|failure| failure.name), Some(kind));
        }
    }

    #[test]
    fn data_of_entities_count_as_well() {
        let data = json!([{"MetricName": "m", "Value": 1}]);
        let input = json!({
            "Namespace": "n", "MetricData": data,
            "EntityMetricData": [{"Entity": {"KeyAttributes": {"Type": "Service"}}, "MetricData": data}],
        });
        assert_eq!(check(input).map(|reports| reports.len()), Ok(2));
    }
}
