//! `kubeadm token`.

use anyhow::{Context, Result};
use api::core::v1::Secret;
use api::meta::v1::DeleteOptions;
use client::{Client, ListParams};
use jiff::{SignedDuration, Timestamp};
use ordered::CollectOrdered;
use settings::join_token::{self, JoinToken};

use crate::expiration::time_left;
use crate::flags::{TokenCommand, Tokens};
use crate::host::{self, Host};
use crate::shared_keys::CertificateKey;

pub fn given_or_random(given: Option<&str>, host: &Host) -> Result<JoinToken> {
    given.map_or_else(|| Ok(JoinToken::random(&*host.entropy)), JoinToken::from_bearer)
}

/// When a token with this time to live expires; never for 0.
pub fn expiration(ttl: &str, now: Timestamp) -> Result<Option<Timestamp>> {
    let nanoseconds = go_compat::parse_duration(ttl).ok().filter(|length| *length >= 0);
    let length = nanoseconds
        .with_context(|| format!("the token's TTL {ttl:?} is not a duration such as 24h, or 0"))?;
    Ok((length != 0).then(|| now + SignedDuration::from_nanos(length)))
}

pub async fn create(
    admin: &Client,
    token: &JoinToken,
    expiration: Option<Timestamp>,
    description: &str,
) -> Result<()> {
    admin
        .create(&token.to_secret(join_token::KUBEADM_GROUP, expiration, description))
        .await
        .context("creating the token")
        .map(drop)
}

pub fn join_command(server: &str, token: &JoinToken, authority: &str) -> Result<String> {
    let (endpoint, hash) = (server.trim_start_matches("https://"), token.clone().for_ca(authority)?.ca_hash);
    Ok(format!(
        "corten kubeadm join {endpoint} --token {} --discovery-token-ca-cert-hash {hash}",
        token.bearer()
    ))
}

fn row(secret: &Secret, now: Timestamp) -> String {
    let data =
        secret.data.iter().flatten().map(|(key, value)| (key.as_str(), String::from_utf8_lossy(&value.0)));
    let data: std::collections::BTreeMap<_, _> = data.collect_map();
    let field = |key: &str| data.get(key).map_or("", |value| value.as_ref());
    let or_none = |text: &str| if text.is_empty() { "<none>".to_owned() } else { text.to_owned() };
    let (ttl, expires) = match field("expiration").parse::<Timestamp>() {
        Ok(end) => (time_left(end.as_second() - now.as_second()), field("expiration")),
        Err(_) => ("<forever>".to_owned(), "<never>"),
    };
    let usages = data
        .iter()
        .filter(|(_, value)| *value == "true")
        .filter_map(|(key, _)| key.strip_prefix("usage-bootstrap-"));
    let (usages, description) =
        (or_none(&usages.collect::<Vec<_>>().join(",")), or_none(field("description")));
    format!(
        "{}.{}   {ttl:9}   {expires:20}   {usages:22}   {description}",
        field("token-id"),
        field("token-secret")
    )
}

pub async fn run(flags: Tokens, host: &Host) -> Result<()> {
    let access = || host::read_kubeconfig(&flags.kubeconfig);
    match flags.command {
        TokenCommand::Generate => println!("{}", JoinToken::random(&*host.entropy).bearer()),
        TokenCommand::Create { token, ttl, description, print_join_command, certificate_key } => {
            let (token, access) = (given_or_random(token.as_deref(), host)?, access()?);
            let mut line = token.bearer();
            if print_join_command {
                let authority = access
                    .certificate_authority
                    .as_ref()
                    .context("the kubeconfig has no CA")?
                    .read("the CA")?;
                line = join_command(&access.server, &token, &String::from_utf8_lossy(&authority))?;
            }
            if let Some(key) = certificate_key {
                line.push_str(&format!(
                    " --control-plane --certificate-key {}",
                    CertificateKey::parse(&key)?.expose()
                ));
            }
            create(&host::client(access)?, &token, expiration(&ttl, host.clock.now())?, &description).await?;
            println!("{line}");
        }
        TokenCommand::List => {
            let tokens = ListParams::fields(format!("type={}", join_token::SECRET_TYPE));
            let secrets = host::client(access()?)?
                .list::<Secret>("kube-system", &tokens)
                .await
                .context("listing the tokens")?;
            println!("{:23}   {:9}   {:20}   {:22}   DESCRIPTION", "TOKEN", "TTL", "EXPIRES", "USAGES");
            secrets.items.iter().for_each(|secret| println!("{}", row(secret, host.clock.now())));
        }
        TokenCommand::Delete { tokens } => {
            let admin = host::client(access()?)?;
            let ids: Option<Vec<&str>> = tokens.iter().map(|text| join_token::id_of(text)).collect();
            let ids = ids.context("give a token, or its ID: the six characters before the dot")?;
            for id in ids {
                let (name, options) = (join_token::secret_name(id), DeleteOptions::default());
                admin
                    .delete::<Secret>("kube-system", &name, &options)
                    .await
                    .with_context(|| format!("deleting the token {id}"))?;
                println!("bootstrap token {id:?} deleted");
            }
        }
    }
    Ok(())
}
