//! The members of CreateTable and UpdateTable, and the keys, indexes and settings that they define.

use serde::Deserialize;
use serde::de::IgnoredAny;
use tristream_aws::validate::{Checks, Text};
use tristream_proto::domain::Timestamp;

use super::settings::Tag;
use crate::Call;
use crate::error::{Error, Result};
use crate::input::{NAME, body, check, count, one_of, required};
use crate::layout::{Index, KeyAttribute, Table, Throughput};

pub(super) const ATTRIBUTE_NAME: Text = Text::new(1, 255);
pub(super) const INDEXES_MAX: usize = 20;
const INCLUDED_MAX: usize = 20;
/// The warm throughput of a new table in DynamoDB.
pub(super) const WARM_DEFAULT: [i64; 2] = [12_000, 4_000];

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Definition {
    pub table_name: Option<String>,
    pub attribute_definitions: Option<Vec<Attribute>>,
    pub key_schema: Option<Vec<KeyElement>>,
    pub global_secondary_indexes: Option<Vec<IndexDefinition>>,
    pub global_secondary_index_updates: Option<Vec<IndexUpdate>>,
    pub tags: Option<Vec<Tag>>,
    billing_mode: Option<String>,
    provisioned_throughput: Option<Provisioned>,
    on_demand_throughput: Option<OnDemand>,
    warm_throughput: Option<Warm>,
    #[serde(rename = "SSESpecification")]
    encryption: Option<Encryption>,
    table_class: Option<String>,
    deletion_protection_enabled: Option<bool>,

    stream_specification: Option<Stream>,
    local_secondary_indexes: Option<Vec<IgnoredAny>>,
    #[serde(alias = "VectorIndexUpdates")]
    vector_indexes: Option<Vec<IgnoredAny>>,
    resource_policy: Option<IgnoredAny>,
    replica_updates: Option<IgnoredAny>,
    global_table_source_arn: Option<IgnoredAny>,
    global_table_witness_updates: Option<IgnoredAny>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Attribute {
    pub attribute_name: String,
    attribute_type: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct KeyElement {
    attribute_name: String,
    key_type: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct IndexUpdate {
    pub create: Option<Box<IndexDefinition>>,
    pub update: Option<Box<IndexDefinition>>,
    pub delete: Option<Box<IndexDefinition>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct IndexDefinition {
    pub index_name: String,
    key_schema: Option<Vec<KeyElement>>,
    projection: Option<Projection>,
    provisioned_throughput: Option<Provisioned>,
    on_demand_throughput: Option<OnDemand>,
    warm_throughput: Option<Warm>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Projection {
    projection_type: Option<String>,
    non_key_attributes: Option<Vec<String>>,
}

#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Provisioned {
    read_capacity_units: i64,
    write_capacity_units: i64,
}

#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct OnDemand {
    max_read_request_units: Option<i64>,
    max_write_request_units: Option<i64>,
}

#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Warm {
    read_units_per_second: Option<i64>,
    write_units_per_second: Option<i64>,
}

#[derive(Deserialize)]
struct Encryption {
    #[serde(rename = "Enabled")]
    enabled: Option<bool>,
    #[serde(rename = "KMSMasterKeyId")]
    key: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Stream {
    stream_enabled: bool,
}

impl Definition {
    pub(super) fn parse(call: &Call) -> Result<Definition> {
        let input: Definition = body(call)?;
        let has_any = |list: &Option<Vec<IgnoredAny>>| list.as_ref().is_some_and(|l| !l.is_empty());
        let global = [
            input.replica_updates,
            input.global_table_source_arn,
            input.global_table_witness_updates,
        ];
        let refused = [
            (
                "table streams",
                input.stream_specification.as_ref().is_some_and(|s| s.stream_enabled),
            ),
            ("local secondary indexes", has_any(&input.local_secondary_indexes)),
            ("vector indexes", has_any(&input.vector_indexes)),
            ("resource policies", input.resource_policy.is_some()),
            ("global tables", global.iter().any(Option::is_some)),
        ];
        if let Some((feature, _)) = refused.iter().find(|(_, is_wanted)| *is_wanted) {
            return Err(Error::unsupported(feature));
        }
        check(|checks| input.find_violations(checks))?;
        Ok(input)
    }

    fn find_violations(&self, checks: &mut Checks) {
        let modes = ["PROVISIONED", "PAY_PER_REQUEST"];
        checks.one_of("billingMode", self.billing_mode.as_deref(), &modes);
        let classes = ["STANDARD", "STANDARD_INFREQUENT_ACCESS"];
        checks.one_of("tableClass", self.table_class.as_deref(), &classes);
        let key = self.encryption.as_ref().and_then(|encryption| encryption.key.as_deref());
        checks.text("sSESpecification.kMSMasterKeyId", key, Text::new(0, 2048));
        for Attribute { attribute_name, attribute_type } in self.attributes() {
            checks.text("attributeDefinitions.attributeName", Some(attribute_name), ATTRIBUTE_NAME);
            let path = "attributeDefinitions.attributeType";
            checks.one_of(path, Some(attribute_type), &["B", "N", "S"]);
        }
    }

    pub(super) fn attributes(&self) -> &[Attribute] {
        self.attribute_definitions.as_deref().unwrap_or_default()
    }

    /// Whether it names any setting that [`Definition::apply_settings`] applies.
    pub(super) fn has_settings(&self) -> bool {
        self.billing_mode.is_some()
            || self.provisioned_throughput.is_some()
            || self.on_demand_throughput.is_some()
            || self.warm_throughput.is_some()
            || self.encryption.is_some()
            || self.table_class.is_some()
            || self.deletion_protection_enabled.is_some()
    }

    pub(super) fn apply_settings(&self, table: &mut Table, now: Timestamp) -> Result<()> {
        match self.billing_mode.as_deref() {
            Some("PROVISIONED") => table.on_demand_since_ms = None,
            Some(_) => {
                table.on_demand_since_ms.get_or_insert(now.0);
                table.throughput.provisioned.clear();
                table.indexes.iter_mut().for_each(|index| index.throughput.provisioned.clear());
            }
            None => {}
        }

        let throughput = &mut table.throughput;
        throughput.set(
            self.provisioned_throughput,
            self.on_demand_throughput,
            self.warm_throughput,
        )?;
        match (table.on_demand_since_ms, &throughput.provisioned[..]) {
            (None, []) => {
                return Err(Error::parameter(
                    "ReadCapacityUnits and WriteCapacityUnits must both be specified when \
                     BillingMode is PROVISIONED",
                ));
            }
            (Some(_), [_, ..]) => {
                return Err(Error::parameter(
                    "Neither ReadCapacityUnits nor WriteCapacityUnits can be specified when \
                     BillingMode is PAY_PER_REQUEST",
                ));
            }
            _ => {}
        }

        if let Some(Encryption { enabled, key }) = &self.encryption {
            let key = key.as_deref().unwrap_or("alias/aws/dynamodb");
            table.kms_key = (*enabled == Some(true)).then(|| key.to_owned());
        }
        table.class = self.table_class.clone().or(table.class.take());
        table.is_protected = self.deletion_protection_enabled.unwrap_or(table.is_protected);
        Ok(())
    }

    /// The key attributes of a table or an index, with their types.
    pub(super) fn keys(&self, schema: Option<&[KeyElement]>) -> Result<Vec<KeyAttribute>> {
        let schema = required("keySchema", schema)?;
        count("keySchema", schema.len(), 2)?;
        let mut keys: Vec<KeyAttribute> = Vec::new();
        for (element, (ordinal, role)) in
            schema.iter().zip([("first", "HASH"), ("second", "RANGE")])
        {
            let name = element.attribute_name.clone();
            one_of("keySchema.keyType", Some(&element.key_type), &["HASH", "RANGE"])?;
            if element.key_type != role {
                return Err(Error::invalid(format!(
                    "Invalid KeySchema: The {ordinal} KeySchemaElement is not a {role} key type"
                )));
            }
            if keys.iter().any(|key| key.name == name) {
                return Err(Error::invalid(
                    "Both the Hash Key and the Range Key element in the KeySchema have the same name",
                ));
            }
            let Some(attribute) = self.attributes().iter().find(|a| a.attribute_name == name)
            else {
                return Err(Error::parameter(format!(
                    "Some index key attributes are not defined in AttributeDefinitions. Keys: \
                     [{name}]"
                )));
            };
            keys.push(KeyAttribute { name, kind: attribute.attribute_type.clone() });
        }
        Ok(keys)
    }

    /// A new index, which has no id yet.
    pub(super) fn index(&self, input: &IndexDefinition) -> Result<Index> {
        let projection = required("projection", input.projection.as_ref())?;
        let kind = projection.projection_type.as_deref();
        let included = projection.non_key_attributes.clone().unwrap_or_default();
        check(|checks| {
            checks.text("indexName", Some(&input.index_name), NAME);
            checks.required("projection.projectionType", &kind);
            checks.one_of("projection.projectionType", kind, &["ALL", "INCLUDE", "KEYS_ONLY"]);
            for name in &included {
                checks.text("projection.nonKeyAttributes", Some(name), ATTRIBUTE_NAME);
            }
        })?;
        match kind {
            Some("INCLUDE") => count("projection.nonKeyAttributes", included.len(), INCLUDED_MAX)?,
            Some(kind) if !included.is_empty() => {
                return Err(Error::parameter(format!(
                    "ProjectionType is {kind}, but NonKeyAttributes is specified"
                )));
            }
            _ => {}
        }
        let mut index = Index {
            name: input.index_name.clone(),
            keys: self.keys(input.key_schema.as_deref())?,
            projects_all: kind == Some("ALL"),
            included,
            ..Index::default()
        };
        input.apply_settings(&mut index).map(|()| index)
    }
}

impl IndexDefinition {
    pub(super) fn apply_settings(&self, index: &mut Index) -> Result<()> {
        let throughput = &mut index.throughput;
        throughput.set(self.provisioned_throughput, self.on_demand_throughput, self.warm_throughput)
    }
}

impl Throughput {
    fn set(
        &mut self,
        provisioned: Option<Provisioned>,
        on_demand: Option<OnDemand>,
        warm: Option<Warm>,
    ) -> Result<()> {
        // A unit that is not given keeps its value, or gets DynamoDB's default.
        let merge = |units: &mut Vec<i64>, given: [Option<i64>; 2], default: [i64; 2]| {
            let unit = |at: usize| given[at].or(units.get(at).copied()).unwrap_or(default[at]);
            *units = vec![unit(0), unit(1)];
        };
        if let Some(Provisioned { read_capacity_units: read, write_capacity_units: write }) =
            provisioned
        {
            check(|checks| {
                checks.integer("provisionedThroughput.readCapacityUnits", Some(read), 1, i64::MAX);
                checks.integer(
                    "provisionedThroughput.writeCapacityUnits",
                    Some(write),
                    1,
                    i64::MAX,
                );
            })?;
            self.provisioned = vec![read, write];
        }
        if let Some(units) = on_demand {
            let given = [units.max_read_request_units, units.max_write_request_units];
            merge(&mut self.on_demand, given, [-1, -1]);
        }
        if let Some(units) = warm {
            let given = [units.read_units_per_second, units.write_units_per_second];
            merge(&mut self.warm, given, WARM_DEFAULT);
        }
        Ok(())
    }
}
