//! API tokens.

use proto::documents::Role;
use proto::{Reason, v1};

use super::{Actor, Users, invalid, messages};
use crate::access::logins::{Login, Proof, Token, now_unix_s, secret};
use crate::failure::Failure;

const TOKENS_MAX: usize = 100;
const TTL_MAX_S: u64 = 36_525 * 86_400;

fn check_name(name: &str) -> Result<(), Failure> {
    let plain = name.chars().all(|letter| letter.is_ascii_alphanumeric() || "-_.".contains(letter));
    if plain && name.len() <= 64 && name.starts_with(|first: char| first.is_ascii_alphanumeric()) {
        return Ok(());
    }
    let shown: String = name.chars().take(80).flat_map(char::escape_debug).collect();
    Err(invalid(format!("`{shown}` is not a valid token name"))
        .with_remedy("use 1 to 64 letters, digits, -, _ and ., beginning with a letter or digit"))
}

impl Users {
    pub async fn tokens(&self, actor: &Actor, user: &str) -> Result<Vec<v1::ApiToken>, Failure> {
        let user = actor.target(user)?;
        let directory = self.directory().await?;
        if !self.exists(&directory, &user) {
            return Err(user.not_found());
        }
        let tokens = directory.account(&user).into_iter().flat_map(|account| &account.tokens);
        let shown = tokens.map(|(name, token)| v1::ApiToken {
            user: user.to_string(),
            name: name.clone(),
            role: messages::role_word(token.role),
            created_unix_s: token.created_unix_s,
            expires_unix_s: token.expires_unix_s.unwrap_or(0),
            description: token.description.clone(),
        });
        Ok(shown.collect())
    }

    pub async fn create_token(
        &self,
        actor: &Actor,
        request: v1::CreateApiTokenRequest,
    ) -> Result<v1::CreatedApiToken, Failure> {
        let v1::CreateApiTokenRequest { user, name, role, ttl_s, description } = request;
        let user = actor.target(&user)?;
        actor.refuse_token("create a token")?;
        check_name(&name)?;
        if ttl_s > TTL_MAX_S {
            return Err(invalid("a token's lifetime must be at most 100 years"));
        }
        if description.len() > 256 || description.chars().any(char::is_control) {
            return Err(invalid("a token's description must be one line of at most 256 bytes"));
        }
        let (role, directory) = (messages::role(&role)?, self.directory().await?);
        let standing = self.active(&directory, &user)?;
        let rights = directory.rights(&standing.document);
        let highest: Option<Role> = rights.grants.iter().map(|it| it.role).chain(rights.role).max();
        if role > highest {
            let cause =
                format!("user `{user}` does not have the role {}", messages::role_word(role));
            return Err(invalid(cause).with_remedy("a token cannot have more rights than its user"));
        }
        let (secret, now) = (secret::generate(secret::TOKEN)?, now_unix_s());
        let token = Token {
            hash: secret::hash(&secret),
            role,
            created_unix_s: now,
            expires_unix_s: (ttl_s > 0).then_some(now + ttl_s),
            description,
            epoch: if user.is_local() { 0 } else { standing.stamp.0 },
        };
        let created = self.logins.change(&user, &actor.caller.user, |account| {
            account.tokens.retain(|_, old| old.epoch == token.epoch);
            let (reason, cause) = match account.tokens.insert(name.clone(), token.clone()) {
                Some(_) => (Reason::AlreadyExists, format!("already has a token `{name}`")),
                None if account.tokens.len() <= TOKENS_MAX => return Ok(()),
                None => (Reason::ResourceExhausted, format!("has {TOKENS_MAX} tokens, the limit")),
            };
            Err(Failure::new(reason, format!("user `{user}` {cause}"))
                .with_remedy("revoke one with `clusterctl user token revoke`"))
        });
        created.await?;
        Ok(v1::CreatedApiToken {
            user: user.to_string(),
            name,
            secret,
            role: messages::role_word(role),
            expires_unix_s: token.expires_unix_s.unwrap_or(0),
        })
    }

    pub async fn revoke_token(&self, actor: &Actor, user: &str, name: &str) -> Result<(), Failure> {
        let user = actor.target(user)?;
        let is_itself = matches!(
            &actor.login,
            Some(Login { proof: Proof::Token { name: own, .. }, .. }) if own == name
        );
        if !is_itself && !actor.is_admin() {
            actor.refuse_token("revoke another token")?;
        }
        check_name(name)?;
        let revoked = self.logins.change(&user, &actor.caller.user, |account| {
            account.tokens.remove(name).map(drop).ok_or_else(|| {
                Failure::new(Reason::NotFound, format!("user `{user}` has no token `{name}`"))
                    .with_remedy("see `clusterctl user token list`")
            })
        });
        revoked.await
    }
}
