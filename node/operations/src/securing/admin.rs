//! What an administrator asks of a node: its state, new secrets, users, keys, policies and tokens.
//!
//! Invariant: the secret of an access key leaves the node only once, in the response that creates
//! it. Must not know who may ask.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use tristream_base::trust::Stage;
use tristream_boxed::boxed;
use tristream_proto::domain::StreamName;
use tristream_proto::wire;
use tristream_proto::wire::change_access_request::Change as Asked;
use tristream_router::Error;
use tristream_security::Secrets;
use tristream_security::directory::{Change, Key};
use tristream_security::policy::{Kind, Policy};
use tristream_services::access::{Need, Part, Remote, Resource, stored_tags};
use tristream_state::metadata::{Command, View};

use super::{DEADLINE, Securing};

/// The most broken policies that a description names.
const BROKEN_MAX: usize = 100;

impl Securing {
    /// The state of the cluster and of each node.
    #[boxed]
    pub async fn describe(&self) -> wire::DescribeSecurityResponse {
        let nodes =
            self.postures(wire::GetPostureRequest { applied_min: 0, with_refusals: true }).await;
        let view = self.router.fresh_view().await.view;
        wire::DescribeSecurityResponse {
            refusal: None,
            stage: wire::Stage::from(view.security.stage()).into(),
            secret_id: view.security.secret_id().unwrap_or_default().to_owned(),
            nodes,
            broken_policies: broken_policies(&view),
            account: self.guard.home(&view).0.to_owned(),
            region: self.guard.home(&view).1.to_owned(),
            cluster_version: view.cluster_version,
        }
    }

    /// Replaces this node's secrets, and their file. `only_first` is set for a caller without the
    /// root key, which may only install the first secrets.
    #[boxed]
    pub async fn set_secrets(&self, text: &str, only_first: bool) -> Result<(), Error> {
        let secrets = Secrets::parse(text).map_err(Error::Invalid)?;
        let view = self.router.confirmed_view().await?;
        let mut saved = self.keeper.saved.lock().await;
        if only_first && self.keeper.trust.now().secrets().is_some_and(|own| *own != secrets) {
            return Err(Error::Invalid("the node has received another secret".to_owned()));
        }
        let accepted = self.keeper.accept(&mut saved, secrets, &view, true).await;
        accepted.map_err(|error| Error::Invalid(format!("{error:#}")))
    }

    /// Changes users, keys or policies, and names the nodes that have not applied the change.
    #[boxed]
    pub async fn change_access(&self, asked: Asked) -> Result<wire::ChangeAccessResponse, Error> {
        let view = self.router.confirmed_view().await?;
        let posture = self.keeper.trust.now();
        if view.security.stage() == Stage::Open {
            return Err(match posture.held {
                Some(_) => {
                    Error::Unavailable("not all nodes have the cluster secret yet".to_owned())
                }
                None => Error::Invalid(
                    "the cluster is open: run `tristream secure --trial` first".to_owned(),
                ),
            });
        }

        let mut response = wire::ChangeAccessResponse::default();
        let now = self.guard.parts.clock.now();
        let change = match asked {
            Asked::CreateUser(wire::NewUser { name, account }) => {
                let account = if account.is_empty() {
                    self.guard.home(&self.router.view()).0.to_owned()
                } else {
                    account
                };
                Change::CreateUser { name, account, now }
            }
            Asked::CreateKey(user) => {
                let keyring =
                    view.security.keyring(posture.secrets()).map_err(Error::Unavailable)?;
                let (id, secret) = self.draw_key();
                let wrapped =
                    keyring.wrap(&Key::context(&id, &user), secret.as_bytes(), self.nonce());
                response.access_key_id = id.clone();
                response.secret_access_key = secret;
                let key = Key { user, created: now, secret: wrapped, is_paused: false };
                Change::CreateKey { id, key }
            }
            Asked::DeleteUser(name) => Change::DeleteUser { name },
            Asked::RevokeKey(id) => Change::RevokeKey { id },
            Asked::ResumeKeys(it) => Change::ResumeKeys { exceptions: it.exceptions },
            Asked::PutPolicy(it) => Change::PutPolicy { name: it.name, text: it.document },
            Asked::DeletePolicy(name) => Change::DeletePolicy { name },
            Asked::Attach(it) => Change::Attach { user: it.user, policy: it.policy },
            Asked::Detach(it) => Change::Detach { user: it.user, policy: it.policy },
        };

        change.check().map_err(Error::Invalid)?;
        let applied_min = self.router.commit(&Command::ChangeAccess { change }, DEADLINE).await?;

        let nodes =
            self.postures(wire::GetPostureRequest { applied_min, with_refusals: false }).await;
        let lagging = nodes.into_iter().filter(|node| node.applied < applied_min);
        Ok(wire::ChangeAccessResponse {
            lagging: lagging.map(|node| node.az).collect(),
            ..response
        })
    }

    /// An ID and a secret of the same form as AWS's.
    fn draw_key(&self) -> (String, String) {
        let mut random = [0; 46];
        self.keeper.entropy.fill(&mut random);
        let letter =
            |byte: &u8| char::from(b"ABCDEFGHIJKLMNOPQRSTUVWXYZ234567"[usize::from(byte % 32)]);
        (
            "TSAK".chars().chain(random[..16].iter().map(letter)).collect(),
            STANDARD.encode(&random[16..]),
        )
    }

    /// All users, keys and policies.
    #[boxed]
    pub async fn list_access(&self) -> Result<wire::ListAccessResponse, Error> {
        let view = self.router.confirmed_view().await?;
        let directory = &view.security.directory;
        let users = directory.users.iter().map(|(name, user)| wire::User {
            name: name.clone(),
            account: user.account.clone(),
            arn: self.guard.principal_arn(&user.account, Some(name)),
            created_ms: user.created.0,
            policies: user.policies.iter().cloned().collect(),
            keys: Vec::new(),
        });
        let mut users: Vec<wire::User> = users.collect();
        for (id, key) in &directory.keys {
            if let Ok(at) = users.binary_search_by(|user| user.name.cmp(&key.user)) {
                users[at].keys.push(wire::AccessKey {
                    id: id.clone(),
                    created_ms: key.created.0,
                    is_paused: key.is_paused,
                });
            }
        }
        let policies = directory.policies.iter();
        let policies = policies
            .map(|(name, it)| wire::NamedPolicy { name: name.clone(), document: it.text.clone() });
        let account = self.guard.home(&view).0.to_owned();
        let region = self.guard.home(&view).1.to_owned();
        Ok(wire::ListAccessResponse {
            refusal: None,
            users,
            policies: policies.collect(),
            account,
            region,
        })
    }

    /// Decides a request without carrying it out.
    #[boxed]
    pub async fn check_access(
        &self,
        request: wire::CheckAccessRequest,
    ) -> Result<wire::CheckAccessResponse, Error> {
        let wire::CheckAccessRequest { user, action, resource, source_ip, is_over_tls } = request;
        let view = self.router.confirmed_view().await?;
        let no_user = || Error::Invalid(format!("there is no user {user}"));
        let account = &view.security.directory.users.get(&user).ok_or_else(no_user)?.account;
        let ip = (!source_ip.is_empty()).then(|| source_ip.parse()).transpose();
        let ip = ip.map_err(|_| Error::Invalid(format!("{source_ip:?} is not an IP address")))?;
        if !action.contains(':') {
            return Err(Error::Invalid(format!(
                "{action:?} is not an action such as kinesis:PutRecord"
            )));
        }
        let resource = match resource.as_str() {
            "*" if action.starts_with("tristream:") || action.starts_with("iam:") => {
                Resource::Cluster
            }
            "*" => Resource::Account,
            text => self.resource(text, account).ok_or_else(|| {
                Error::Invalid(format!(
                    "{text:?} is neither an ARN, nor *, nor the name of a stream"
                ))
            })?,
        };
        let need = Need::new(action, resource);
        let delivery = self.guard.delivery_of(&view, &need).map(Resource::Other);
        let tags = stored_tags(&self.tables, delivery.as_ref().unwrap_or(&need.resource)).await?;
        let explained = self.guard.explain(&view, &user, Remote { ip, is_over_tls }, &need, &tags);
        let (is_allowed, resource, explanation) = explained.ok_or_else(no_user)?;
        Ok(wire::CheckAccessResponse { refusal: None, is_allowed, resource, explanation })
    }

    /// What an ARN names, or the name of a stream in `account`.
    fn resource(&self, text: &str, account: &str) -> Option<Resource> {
        if let Some(queue) = tristream_services::access::QueueArn::parse(text) {
            return Some(Resource::Other(queue.to_string()));
        }
        let view = self.router.view();
        let home = self.guard.home(&view);
        let (scope, path) = match text.splitn(6, ':').collect::<Vec<_>>()[..] {
            ["arn", _, "kinesis", region, account, rest] => {
                ((account, region), rest.strip_prefix("stream/")?)
            }
            ["arn", _, _, _, _, _] => return Some(Resource::Other(text.to_owned())),
            _ => ((account, home.1), text),
        };
        let (plain, part) = match path.splitn(3, '/').collect::<Vec<_>>()[..] {
            [plain] => (plain, Part::Whole),
            [plain, "consumer", name] => {
                (plain, Part::Consumer(name.split(':').next()?.to_owned()))
            }
            [plain, "group", name] => (plain, Part::Group(name.to_owned())),
            _ => return None,
        };
        let name: StreamName = plain.parse().ok()?;
        Some(Resource::Stream(
            if scope == home { name } else { name.within(scope.0, scope.1)? },
            part,
        ))
    }
}

fn broken_policies(view: &View) -> Vec<String> {
    let policies = view.streams.values().flat_map(|stream| {
        let of_stream = (format!("stream {}", stream.name), &stream.settings.policy);
        let consumers = stream.settings.consumers.iter();
        let of_consumers = consumers
            .map(|it| (format!("consumer {} of stream {}", it.name, stream.name), &it.policy));
        [of_stream].into_iter().chain(of_consumers)
    });
    let of_queues = view.queues.values().map(|it| (format!("queue {}", it.name), &it.policy));
    let broken = policies.chain(of_queues).filter_map(|(owner, text)| {
        let error = Policy::parse(text.as_ref()?, Kind::Resource).err()?;
        Some(format!("The policy of {owner} denies everyone but root: {error}"))
    });
    broken.take(BROKEN_MAX).collect()
}
