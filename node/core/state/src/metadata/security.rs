//! What the metadata holds about security: the cluster's secret, its stage, and its users.
//!
//! This is a stored format. Invariants: the stage never falls, and no secret is stored in the
//! clear. Must not know when the nodes are ready for the next stage.

use serde::{Deserialize, Serialize};
use tristream_base::trust::Stage;
use tristream_security::directory::Directory;
use tristream_security::{Keyring, Lineage, Secrets};

/// The security of a cluster. The default is that of an open one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Security {
    /// The secret under which keys are wrapped. It is set once all nodes have one, which begins the
    /// trial.
    pub lineage: Option<Lineage>,
    /// Whether the trial has ended.
    pub is_enforced: bool,
    /// Whether AWS calls from other machines must use TLS, as in a cluster founded with a secret.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub requires_tls: bool,
    /// Users, keys and policies.
    pub directory: Directory,
}

impl Security {
    /// The cluster's stage.
    pub fn stage(&self) -> Stage {
        match (&self.lineage, self.is_enforced) {
            (None, _) => Stage::Open,
            (Some(_), false) => Stage::Trial,
            (Some(_), true) => Stage::Enforced,
        }
    }

    /// The ID of the current secret.
    pub fn secret_id(&self) -> Option<&str> {
        self.lineage.as_ref().map(|lineage| lineage.current.as_str())
    }

    /// The keyring, for a node with these secrets.
    ///
    /// # Errors
    /// A sentence that says what is missing.
    pub fn keyring(&self, secrets: Option<&Secrets>) -> Result<Keyring, String> {
        let lineage = self.lineage.as_ref().ok_or("the cluster has no secret yet")?;
        let secrets = secrets.ok_or("this node does not have the cluster secret")?;
        Keyring::open(lineage, secrets).map_err(|error| error.to_string())
    }

    pub(super) fn is_default(&self) -> bool {
        *self == Security::default()
    }
}
