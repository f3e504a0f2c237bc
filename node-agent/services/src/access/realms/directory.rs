//! Logins with a password and the periodic check of users, and both for the kinds `ldap` and `ad`.

use std::net::IpAddr;
use std::time::Duration;

use identity::ldap::{Connection, Directory, User};
use proto::Name;
use proto::documents::{RealmDocument, RealmKind};

use super::state::{Member, Person, Record, UserKey, groups_of, mapped_groups};
use super::{RealmError, Realms, unavailable, user_name};
use crate::host::clock::unix_ms;
use crate::host::telemetry::LastFailure;

impl Realms {
    /// Checks a password with the realm's directory, or with PAM.
    pub async fn login_from(
        &self,
        realm: &Name,
        name: &str,
        password: &str,
        from: Option<IpAddr>,
    ) -> Result<Member, RealmError> {
        let document = self.document(realm).await.filter(|found| found.kind != RealmKind::Oidc);
        let (Some(document), Some(name)) = (document, user_name(name)) else {
            return Err(RealmError::Denied);
        };
        let _turn = self.turn()?;
        if document.kind == RealmKind::Pam {
            return self.pam_login(&(realm.clone(), name), &document, password, from).await;
        }
        let verified = self.verify(&document, &name, password).await;
        let user = verified.map_err(|cause| unavailable(realm, &cause))?;
        self.admit(&(realm.clone(), name), &document, person(user.ok_or(RealmError::Denied)?)).await
    }

    async fn verify(
        &self,
        document: &RealmDocument,
        name: &str,
        password: &str,
    ) -> Result<Option<User>, String> {
        let directory = directory(document);
        let mut connection = self.connect(document, &directory).await?;
        let found = connection.find(name).await.map_err(|error| error.to_string())?;
        let Some(user) = found else { return Ok(None) };
        for warning in directory.groups.iter().filter_map(|group| connection.referral(group)) {
            tracing::warn!("{warning}");
        }
        let accepted =
            connection.verify(&user, password).await.map_err(|error| error.to_string())?;
        Ok(accepted.then_some(user))
    }

    async fn connect<'a>(
        &self,
        document: &RealmDocument,
        directory: &'a Directory,
    ) -> Result<Connection<'a>, String> {
        let secret = self.secret(document).await?.unwrap_or_default();
        directory.connect(secret.as_str()).await.map_err(|error| error.to_string())
    }

    /// The lines of a report for administrators, and the groups of `user`.
    pub(super) async fn check_directory(
        &self,
        document: &RealmDocument,
        user: &str,
    ) -> Result<(Vec<String>, Vec<Name>), RealmError> {
        let failed = |error: identity::ldap::LdapError| RealmError::Unavailable(error.to_string());
        let directory = directory(document);
        let mut connection =
            self.connect(document, &directory).await.map_err(RealmError::Unavailable)?;
        let mut report = vec![format!("connected to {}", connection.server())];
        if !connection.exists(&directory.base_dn).await.map_err(failed)? {
            return Err(RealmError::Unavailable(format!(
                "{} does not exist or cannot be read: check `base_dn` and `bind_dn`",
                directory.base_dn
            )));
        }
        for group in &directory.groups {
            if !connection.exists(group).await.map_err(failed)? {
                let missing = || format!("the directory has no readable group {group}");
                let warning = connection.referral(group).unwrap_or_else(missing);
                report.push(format!("warning: {warning}"));
            }
        }
        if user.is_empty() {
            return Ok((report, Vec::new()));
        }
        let name = user_name(user).ok_or_else(|| {
            RealmError::Refused("a user name has 1 to 128 letters, digits and ._+@-".to_owned())
        })?;
        let found = connection.find(&name).await.map_err(failed)?.ok_or_else(|| {
            RealmError::Refused(format!(
                "no enabled user, or more than one, has {}={name} below {}",
                directory.user_attribute, directory.base_dn
            ))
        })?;
        report.push(format!("found {}", found.dn));
        let groups = groups_of(document, &person(found));
        if groups.is_empty() {
            report.push("warning: the user is in no mapped group and cannot log in".to_owned());
        }
        Ok((report, groups))
    }

    /// Checks each directory on its own schedule, and all of them whenever a realm changes.
    pub(super) async fn check_directories(&self) {
        let mut changes = self.state.subscribe();
        // The records are read after the documents, and the first check needs them.
        if changes.wait_for(|state| state.users_revision.is_some()).await.is_err() {
            return;
        }
        loop {
            let realms = changes.borrow().realms.clone();
            let mut checks = Vec::new();
            for (realm, document) in &realms {
                if document.kind != RealmKind::Oidc {
                    checks.push(self.keep_checking(realm, document));
                }
            }
            let checking = async {
                futures::future::join_all(checks).await;
                std::future::pending::<()>().await;
            };
            let changed = async { changes.wait_for(|state| state.realms != realms).await.is_ok() };
            tokio::select! {
                () = checking => {}
                _ = changed => {}
            }
        }
    }

    async fn keep_checking(&self, realm: &Name, document: &RealmDocument) {
        let mut failure = LastFailure::default();
        let mut schedule = tokio::time::interval(Duration::from(document.check_every));
        schedule.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            schedule.tick().await;
            if let Err(cause) = self.check_users(realm, document).await {
                if failure.note(&cause) {
                    tracing::warn!(%realm, "cannot check the realm's users: {cause}");
                }
            } else if failure.end() {
                tracing::info!(%realm, "checking the realm's users again");
            }
        }
    }

    async fn check_users(&self, realm: &Name, document: &RealmDocument) -> Result<(), String> {
        let users: Vec<UserKey> =
            self.state.borrow().users.keys().filter(|user| user.0 == *realm).cloned().collect();
        if users.is_empty() {
            return Ok(());
        }
        if document.kind == RealmKind::Pam {
            return self.check_accounts(document, users).await;
        }
        let directory = directory(document);
        let mut connection = self.connect(document, &directory).await?;
        for user in users {
            let before = self.state.borrow().record(&user).cloned();
            let Some(before) = before else { continue };
            let found = connection.find(&user.1).await.map_err(|error| error.to_string())?;
            self.note_check(&user, document, &before, found.map(person));
        }
        Ok(())
    }

    /// Takes the result of a check that began with the record `before`.
    pub(super) fn note_check(
        &self,
        user: &UserKey,
        document: &RealmDocument,
        before: &Record,
        found: Option<Person>,
    ) {
        let after = checked(before, found, document.max_age.as_ms(), unix_ms());
        if after.is_none() {
            tracing::info!(realm = %user.0, user = %user.1, "the directory no longer has this user");
        }
        self.update(|state| {
            let Some(entry) = state.users.get_mut(user) else { return false };
            // A login during the search knows better.
            let applies = entry.current.as_ref() == Some(before) && entry.current != after;
            if applies {
                entry.current = after;
            }
            applies
        });
    }
}

/// A user's record after a search. An unchanged user is written only four times in `max_age_ms`.
fn checked(before: &Record, found: Option<Person>, max_age_ms: u64, now_ms: u64) -> Option<Record> {
    let person = found.filter(|person| person.is(&before.person))?;
    if person == before.person && now_ms.abs_diff(before.confirmed_unix_ms) < max_age_ms / 4 {
        return Some(before.clone());
    }
    Some(Record { epoch: before.epoch, confirmed_unix_ms: now_ms, person })
}

fn person(user: User) -> Person {
    let User { id, groups, full_name, email, .. } = user;
    Person { issuer: String::new(), subject: id, groups, full_name, email, origin: None }
}

fn directory(document: &RealmDocument) -> Directory {
    let active_directory = document.kind == RealmKind::Ad;
    let attribute = if active_directory { "sAMAccountName" } else { "uid" };
    Directory {
        servers: document.servers.clone(),
        plaintext: document.plaintext,
        ca: document.ca.clone(),
        bind_dn: document.bind_dn.clone(),
        base_dn: document.base_dn.clone().unwrap_or_default(),
        user_attribute: document.user_attribute.as_deref().unwrap_or(attribute).to_owned(),
        user_filter: document.user_filter.clone().unwrap_or_default(),
        active_directory,
        groups: mapped_groups(document),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_check_keeps_the_epoch_only_for_the_same_entry() {
        let ann = Person { subject: "1".into(), ..Person::default() };
        let before = Record { epoch: 7, confirmed_unix_ms: 1_000, person: ann.clone() };
        let after = |found: Option<&Person>, now_ms| {
            checked(&before, found.cloned(), 400, now_ms)
                .map(|record| (record.epoch, record.confirmed_unix_ms))
        };
        assert_eq!(after(Some(&ann), 1_099), Some((7, 1_000)));
        assert_eq!(after(Some(&ann), 1_100), Some((7, 1_100)));
        let promoted = Person { groups: vec!["ops".into()], ..ann.clone() };
        assert_eq!(after(Some(&promoted), 1_001), Some((7, 1_001)));
        assert_eq!(after(Some(&Person { subject: "2".into(), ..ann }), 1_001), None);
        assert_eq!(after(None, 1_001), None);
    }
}
