//! TOTP and recovery codes. Each code works once.

use std::time::Instant;

use identity::totp;
use proto::documents::RealmKind;
use proto::{Reason, v1};

use super::login::QUORUM_WAIT;
use super::{Actor, Users, invalid};
use crate::access::logins::{Counter, Totp, UserId, lock, now_unix_s, secret};
use crate::failure::Failure;

const RECOVERY_CODES: usize = 10;
const TOTP_DIGITS: usize = 6;

/// Apps and people add spaces and dashes.
fn normalized(code: &str) -> String {
    code.chars().filter(char::is_ascii_alphanumeric).collect::<String>().to_ascii_lowercase()
}

/// 80 random bits, so that a fast hash protects it.
fn recovery_code() -> Result<String, Failure> {
    let groups: Vec<String> = secret::random::<10>()?.chunks(2).map(secret::hex).collect();
    Ok(groups.join("-"))
}

impl Users {
    /// The user that a request names, if the user can get a second factor.
    async fn enrolling(&self, actor: &Actor, user: &str) -> Result<UserId, Failure> {
        let user = actor.target(user)?;
        actor.refuse_token("change a second factor")?;
        let directory = self.directory().await?;
        self.active(&directory, &user)?;
        if self.uses_provider(&user) {
            return Err(invalid(format!("user `{user}` logs in with OpenID Connect"))
                .with_remedy("set up the second factor at the provider"));
        }
        match directory.account(&user).is_some_and(|account| account.totp.is_some()) {
            true => Err(already_enabled(&user)),
            false => Ok(user),
        }
    }

    pub(super) fn uses_provider(&self, user: &UserId) -> bool {
        let realms = self.logins.realms().list();
        realms.iter().any(|(name, realm)| *name == user.realm && realm.kind == RealmKind::Oidc)
    }

    pub async fn begin_totp(&self, actor: &Actor, user: &str) -> Result<v1::TotpSecret, Failure> {
        let user = self.enrolling(actor, user).await?;
        let secret = totp::secret(&secret::random()?);
        let issuer = format!("Holdfast {}", self.store.cluster().cluster_name());
        Ok(v1::TotpSecret { uri: totp::uri(&issuer, &user.to_string(), &secret), secret })
    }

    pub async fn enable_totp(
        &self,
        actor: &Actor,
        request: v1::EnableTotpRequest,
    ) -> Result<Vec<String>, Failure> {
        let user = self.enrolling(actor, &request.user).await?;
        let step = totp::step_of(&request.secret, &normalized(&request.code), now_unix_s());
        let last_step = step.ok_or_else(|| {
            invalid("the code does not match the TOTP secret").with_remedy(
                "enter the current code, and check the clocks of the device and the node",
            )
        })?;
        let codes = (0..RECOVERY_CODES).map(|_| recovery_code()).collect::<Result<Vec<_>, _>>()?;
        let recovery_hashes = codes.iter().map(|code| secret::hash(&normalized(code))).collect();
        let secret = self.logins.seal_totp(&user, &request.secret)?;
        let totp = Totp { secret, last_step, recovery_hashes };
        let enabled = self.logins.change(&user, &actor.caller.user, |account| {
            match account.totp.replace(totp.clone()) {
                Some(_) => Err(already_enabled(&user)),
                None => Ok(()),
            }
        });
        enabled.await.map(|()| codes)
    }

    pub async fn disable_totp(
        &self,
        actor: &Actor,
        request: v1::DisableTotpRequest,
    ) -> Result<(), Failure> {
        let user = actor.target(&request.user)?;
        actor.refuse_token("change a second factor")?;
        let directory = self.directory().await?;
        if !self.exists(&directory, &user) {
            return Err(user.not_found());
        }
        let Some(totp) = directory.account(&user).and_then(|account| account.totp.as_ref()) else {
            return Ok(());
        };
        if actor.is(&user) && !self.use_code(&user, totp, &request.code).await? {
            return Err(Failure::new(
                Reason::PermissionDenied,
                "the code is wrong or was already used",
            )
            .with_remedy("enter the next TOTP code, or a recovery code"));
        }
        let disabled = self.logins.change(&user, &actor.caller.user, |account| {
            account.totp = None;
            Ok(())
        });
        disabled.await
    }

    /// Whether a TOTP code or a recovery code is right and unused. A wrong one is counted.
    pub(super) async fn use_code(
        &self,
        user: &UserId,
        totp: &Totp,
        code: &str,
    ) -> Result<bool, Failure> {
        let (failures, counters) = (&self.logins.state().failures, [Counter::Proof(user.clone())]);
        failures.charge(&counters, Instant::now())?;
        let code = normalized(code);
        let key = self.logins.open_totp(user, &totp.secret);
        let step = key.as_ref().and_then(|key| totp::step_of(key, &code, now_unix_s()));
        let used = match (key, step) {
            (Some(key), Some(step)) => Ok(self.use_step(user, totp, &key, step).await),
            (None, _) if code.len() == TOTP_DIGITS => Err(undecryptable(user)),
            _ => self.use_recovery_code(user, totp, &secret::hash(&code)).await,
        };
        if !matches!(used, Ok(false)) {
            failures.refund(&counters);
        }
        used
    }

    /// Without a quorum, only this node remembers that the code was used.
    async fn use_step(&self, user: &UserId, totp: &Totp, key: &str, step: u64) -> bool {
        {
            let (mut steps, hash) = (lock(&self.logins.state().totp_steps), secret::hash(key));
            let used_here = steps.get(user).is_some_and(|(of, last)| *of == hash && step <= *last);
            if used_here || step <= totp.last_step {
                return false;
            }
            steps.insert(user.clone(), (hash, step));
        }
        if self.store.cluster().leader().is_none() {
            return true;
        }
        let author = user.to_string();
        // The stored secret may have been encrypted meanwhile.
        let is_same = |now: &Totp| self.logins.open_totp(user, &now.secret).as_deref() == Some(key);
        let stored = self.logins.change(user, &author, |account| match &mut account.totp {
            Some(now) if is_same(&*now) && now.last_step < step => {
                now.last_step = step;
                Ok(true)
            }
            _ => Ok(false),
        });
        !matches!(tokio::time::timeout(QUORUM_WAIT, stored).await, Ok(Ok(false)))
    }

    /// A recovery code does not expire, so its use must be stored, which needs a quorum.
    async fn use_recovery_code(
        &self,
        user: &UserId,
        totp: &Totp,
        hash: &str,
    ) -> Result<bool, Failure> {
        if !totp.recovery_hashes.iter().any(|known| known == hash) {
            return Ok(false);
        }
        let author = user.to_string();
        let used = self.logins.change(user, &author, |account| {
            let Some(now) = &mut account.totp else { return Ok(false) };
            let at = now.recovery_hashes.iter().position(|known| known == hash);
            Ok(at.map(|at| now.recovery_hashes.remove(at)).is_some())
        });
        used.await
    }
}

fn undecryptable(user: &UserId) -> Failure {
    let cause = format!("this node's sealing.key does not decrypt the TOTP secret of `{user}`");
    Failure::new(Reason::FailedPrecondition, cause).with_remedy(format!(
        "enter a recovery code, or ask an administrator to supply the key from before the cluster \
         was restored, or to run `clusterctl user totp disable {user}`"
    ))
}

fn already_enabled(user: &UserId) -> Failure {
    Failure::new(Reason::AlreadyExists, format!("user `{user}` already has a second factor"))
        .with_remedy("disable it first")
}
