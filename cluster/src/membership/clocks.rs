//! Finds the members that this node cannot talk to because of a wrong clock.
//!
//! A node whose clock is far off rejects the others' certificates, and they reject the one that it
//! signs for itself. The TLS error is the only evidence, and it does not say whose clock is wrong.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use proto_types::NodeId;
use rustls::{AlertDescription, CertificateError};

use crate::node::Node;
use crate::types::Member;

/// For each of `members` whose handshake fails over a certificate's dates: the cause and the remedy.
pub(super) async fn disagreeing(
    node: &Node,
    members: Vec<Member>,
    limit: Duration,
) -> BTreeMap<NodeId, String> {
    let me = node.label().borrow().clone();
    let me = me.as_str();
    let asked = members.into_iter().map(|member| async move {
        let handshake = node.peers().handshake(member.node_id, &member.api_address);
        let error = tokio::time::timeout(limit, handshake).await.ok()?.err()?;
        Some((member.node_id, explain(&error, me, member.name.as_str())?))
    });
    futures::future::join_all(asked).await.into_iter().flatten().collect()
}

fn explain(error: &io::Error, me: &str, other: &str) -> Option<String> {
    use CertificateError::{Expired, ExpiredContext, NotValidYet, NotValidYetContext};
    let cause = match error.get_ref()?.downcast_ref::<rustls::Error>()? {
        rustls::Error::InvalidCertificate(Expired | ExpiredContext { .. }) => format!(
            "the clock of {other} is behind, or that of {me} is ahead: by the clock of {me}, the \
             certificate of {other} has expired"
        ),
        rustls::Error::InvalidCertificate(NotValidYet | NotValidYetContext { .. }) => format!(
            "the clock of {me} is behind, or that of {other} is ahead: by the clock of {me}, the \
             certificate of {other} is not valid yet"
        ),
        rustls::Error::AlertReceived(AlertDescription::CertificateExpired) => format!(
            "the clocks of {me} and {other} differ: by the clock of {other}, the certificate of \
             {me} is not valid now"
        ),
        _ => return None,
    };
    Some(format!(
        "{cause}; compare `date` on both, set the wrong clock (`timedatectl set-ntp true`), and \
         restart that node's agent"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_certificates_dates_are_blamed_on_a_clock() {
        let of = |error: rustls::Error| {
            explain(&io::Error::new(io::ErrorKind::InvalidData, error), "n1", "n2")
        };
        let said = |error| of(error).unwrap_or_default();
        assert!(said(CertificateError::Expired.into()).starts_with("the clock of n2 is behind"));
        assert!(
            said(CertificateError::NotValidYet.into()).starts_with("the clock of n1 is behind")
        );
        let alert = rustls::Error::AlertReceived(AlertDescription::CertificateExpired);
        assert!(said(alert).starts_with("the clocks of n1 and n2 differ"));
        assert_eq!(of(CertificateError::UnknownIssuer.into()), None);
        assert_eq!(explain(&io::ErrorKind::ConnectionRefused.into(), "n1", "n2"), None);
    }
}
