//! The server's side of VNC Authentication (RFC 6143, section 7.2.2), which every viewer supports.

use std::{fmt, io};

use des::Des;
use des::cipher::{BlockCipherEncrypt as _, KeyInit as _};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

const VNC_AUTHENTICATION: u8 = 2;
/// Without the characters that look alike.
const ALPHABET: &[u8] = b"ABCDEFGHJKLMNPQRSTUVWXYZabcdefghijkmnpqrstuvwxyz23456789";

/// The protocol uses only eight characters.
#[derive(Clone)]
pub(super) struct Password([u8; 8]);

impl fmt::Debug for Password {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Password")
    }
}

impl Password {
    pub(super) fn random() -> Result<Self, getrandom::Error> {
        let mut characters = [0; 8];
        for character in &mut characters {
            *character = ALPHABET[getrandom::u32()? as usize % ALPHABET.len()];
        }
        Ok(Self(characters))
    }

    pub(super) fn text(&self) -> String {
        self.0.iter().copied().map(char::from).collect()
    }

    /// The key is the password with the bits of each byte in reverse order.
    fn response(&self, challenge: [u64; 2]) -> [u64; 2] {
        let cipher = Des::new(&self.0.map(u8::reverse_bits).into());
        challenge.map(|block| {
            let mut block = block.to_be_bytes().into();
            cipher.encrypt_block(&mut block);
            u64::from_be_bytes(block.into())
        })
    }
}

/// A viewer that has answered the challenge and waits for the result.
#[derive(Debug)]
pub(super) struct Login {
    pub(super) is_correct: bool,
    /// Only version 3.8 has a reason in a refusal.
    takes_reason: bool,
}

pub(super) async fn challenge(
    viewer: &mut (impl AsyncRead + AsyncWrite + Unpin),
    password: &Password,
) -> io::Result<Login> {
    viewer.write_all(b"RFB 003.008\n").await?;
    let mut version = [0; 12];
    viewer.read_exact(&mut version).await?;
    let takes_reason = &version == b"RFB 003.008\n";
    if takes_reason || &version == b"RFB 003.007\n" {
        viewer.write_all(&[1, VNC_AUTHENTICATION]).await?;
        if viewer.read_u8().await? != VNC_AUTHENTICATION {
            return Ok(Login { is_correct: false, takes_reason });
        }
    } else if version.starts_with(b"RFB 003.") {
        viewer.write_u32(VNC_AUTHENTICATION.into()).await?;
    } else {
        return Err(io::ErrorKind::InvalidData.into());
    }
    let random = || getrandom::u64().map_err(|error| io::Error::other(error.to_string()));
    let challenge = [random()?, random()?];
    viewer.write_all(&challenge.map(u64::to_be_bytes).concat()).await?;
    let response = [viewer.read_u64().await?, viewer.read_u64().await?];
    // A challenge is used once, so the time that the comparison takes reveals nothing of use.
    Ok(Login { is_correct: response == password.response(challenge), takes_reason })
}

impl Login {
    /// Sends the security result.
    pub(super) async fn finish(
        self,
        viewer: &mut (impl AsyncWrite + Unpin),
        refusal: Option<&str>,
    ) -> io::Result<()> {
        let mut result = u32::from(refusal.is_some()).to_be_bytes().to_vec();
        if let Some(reason) = refusal.filter(|_| self.takes_reason) {
            result.extend(u32::try_from(reason.len()).map_err(io::Error::other)?.to_be_bytes());
            result.extend_from_slice(reason.as_bytes());
        }
        viewer.write_all(&result).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PASSWORD: Password = Password(*b"abcd2345");

    /// Whether a viewer with this version, security type and password is let in.
    async fn log_in(version: &[u8], choice: Option<u8>, password: Password) -> bool {
        let (mut ours, mut viewer) = tokio::io::duplex(256);
        let server = tokio::spawn(async move { challenge(&mut ours, &PASSWORD).await.unwrap() });
        viewer.write_all(version).await.unwrap();
        viewer.write_all(choice.as_slice()).await.unwrap();
        let mut offer = vec![0; if choice.is_some() { 14 } else { 16 }];
        viewer.read_exact(&mut offer).await.unwrap();
        assert_eq!(offer.last(), Some(&VNC_AUTHENTICATION));
        if let (Ok(first), Ok(second)) = (viewer.read_u64().await, viewer.read_u64().await) {
            for block in password.response([first, second]) {
                viewer.write_u64(block).await.unwrap();
            }
        }
        server.await.unwrap().is_correct
    }

    #[tokio::test]
    async fn every_version_needs_the_password() {
        let versions =
            [(b"RFB 003.003\n", None), (b"RFB 003.007\n", Some(2)), (b"RFB 003.008\n", Some(2))];
        for (version, choice) in versions {
            assert!(log_in(version, choice, PASSWORD).await);
            assert!(!log_in(version, choice, Password(*b"abcd2346")).await);
        }
        assert!(!log_in(b"RFB 003.008\n", Some(1), PASSWORD).await, "the type None is not offered");
    }
}
