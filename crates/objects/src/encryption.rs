//! Authenticated encryption of stored objects, with keys from a file.
//!
//! ```text
//! key file   one key per line: 64 hexadecimal digits, or `plaintext`; `#` starts a comment
//! object     chunk ...
//! chunk      random nonce (12) | up to 64 KiB, encrypted with AES-256-GCM | tag (16)
//! ```
//!
//! The first key encrypts, and every key decrypts. `plaintext` stands for no encryption, so objects that are not
//! encrypted are accepted only while the file lists it. Otherwise a writer to the store could replace an object.
//!
//! Each object has its own AES key, which HKDF-SHA-256 derives from the file's key and the object's name. A chunk's
//! associated data is its index and the object's length. So a renamed, reordered or truncated object fails to decrypt,
//! and a range can be read without the rest.

use std::{fmt, io, ops::Range, path::Path};

use ring::{
    aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce},
    hkdf::{HKDF_SHA256, Prk, Salt},
    hmac,
    rand::{SecureRandom, SystemRandom},
};

use crate::Error;

const CHUNK_BYTES: u64 = 64 << 10;
const OVERHEAD_BYTES: u64 = NONCE_LEN as u64 + 16;
const STORED_CHUNK_BYTES: u64 = CHUNK_BYTES + OVERHEAD_BYTES;
/// Maximum size of a key file, which holds about a thousand keys.
const FILE_BYTES_MAX: u64 = 64 << 10;
const PLAINTEXT: &str = "plaintext";

/// Identifies a key without revealing it. It is displayed as 16 hexadecimal digits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyId(pub u64);

impl fmt::Display for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// One key of a key file.
#[derive(Clone)]
pub struct Key {
    id: KeyId,
    secret: Prk,
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "key {}", self.id)
    }
}

/// The keys of a node, in the order of their file. `None` stands for `plaintext`, which is the default's only entry.
#[derive(Debug)]
pub struct Keyring(Vec<Option<Key>>);

impl Default for Keyring {
    fn default() -> Self {
        Self(vec![None])
    }
}

impl Keyring {
    /// Reads a key file.
    ///
    /// # Errors
    /// The file is unreadable, malformed or without keys. The message never quotes its content.
    pub fn read(path: &Path) -> Result<Self, Error> {
        let mut text = String::new();
        io::Read::read_to_string(&mut io::Read::take(std::fs::File::open(path)?, FILE_BYTES_MAX + 1), &mut text)?;
        if text.len() as u64 > FILE_BYTES_MAX {
            return Err(Error::Invalid(format!("it exceeds {FILE_BYTES_MAX} bytes")));
        }
        Self::parse(&text)
    }

    /// Parses the text of a key file.
    pub fn parse(text: &str) -> Result<Self, Error> {
        let mut keys = Vec::new();
        for (number, line) in (1..).zip(text.trim_start_matches('\u{feff}').lines()) {
            let mut secret = [0; 32];
            match line.split('#').next().unwrap_or_default().trim() {
                "" => {}
                PLAINTEXT => keys.push(None),
                digits if hex::decode_to_slice(digits, &mut secret).is_ok() => keys.push(Some(Key::new(&secret))),
                _ => {
                    return Err(Error::Invalid(format!(
                        "line {number} is neither 64 hexadecimal digits nor `{PLAINTEXT}`; make a key with `openssl \
                         rand -hex 32`"
                    )));
                }
            }
        }
        if keys.is_empty() { Err(Error::Invalid("it has no key".to_owned())) } else { Ok(Self(keys)) }
    }

    /// Returns the key for new objects, or `None` if they are not encrypted.
    pub fn active(&self) -> Option<&Key> {
        self.0.first()?.as_ref()
    }

    /// Returns a keyring with only the key `id`, or with only `plaintext`, if this one has it.
    pub fn only(&self, id: Option<KeyId>) -> Option<Self> {
        Some(Self(vec![self.find(id).ok()?.cloned()]))
    }

    /// Returns the key of an object that has the key `id`, or that is not encrypted.
    ///
    /// # Errors
    /// Describes what the key file lacks.
    pub fn find(&self, id: Option<KeyId>) -> Result<Option<&Key>, String> {
        let found = self.0.iter().map(Option::as_ref).find(|key| key.map(Key::id) == id);
        found.ok_or_else(|| match id {
            Some(id) => format!("it is encrypted with key {id}; add that key to the file in encryption_key_file"),
            None => format!("it is not encrypted; to accept that, add the line `{PLAINTEXT}` to the key file"),
        })
    }
}

/// Returns the stored size of an object with `bytes` of content.
pub fn stored_bytes(bytes: u64) -> u64 {
    bytes + bytes.div_ceil(CHUNK_BYTES).max(1) * OVERHEAD_BYTES
}

/// Returns the size of the content of an object whose stored size is `stored`.
pub fn content_bytes(stored: u64) -> u64 {
    stored.saturating_sub(stored.div_ceil(STORED_CHUNK_BYTES) * OVERHEAD_BYTES)
}

/// Returns the stored bytes that hold `range` of an object with `bytes` of content.
pub fn stored_range(bytes: u64, range: &Range<u64>) -> Range<u64> {
    let end = range.end.div_ceil(CHUNK_BYTES).max(1) * STORED_CHUNK_BYTES;
    range.start / CHUNK_BYTES * STORED_CHUNK_BYTES..end.min(stored_bytes(bytes))
}

fn associated_data(index: u64, bytes: u64) -> Aad<Vec<u8>> {
    Aad::from([index.to_le_bytes(), bytes.to_le_bytes()].concat())
}

impl Key {
    fn new(secret: &[u8; 32]) -> Self {
        let digest = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, secret), b"galoo key id");
        let id = digest.as_ref().first_chunk().copied().map_or(0, u64::from_be_bytes);
        Self { id: KeyId(id), secret: Salt::new(HKDF_SHA256, b"galoo objects 1").extract(secret) }
    }

    /// Returns the key's id.
    pub fn id(&self) -> KeyId {
        self.id
    }

    fn of_object(&self, name: &str) -> LessSafeKey {
        let info = [name.as_bytes()];
        LessSafeKey::new(self.secret.expand(&info, &AES_256_GCM).expect("32 bytes are within HKDF's limit").into())
    }

    /// Returns the stored form of the object `name`.
    ///
    /// # Errors
    /// The system has no random numbers.
    pub fn encrypt(&self, name: &str, content: &[u8]) -> io::Result<Vec<u8>> {
        let key = self.of_object(name);
        let failed = |_| io::Error::other("encryption failed");
        let bytes = content.len() as u64;
        let mut stored = Vec::with_capacity(stored_bytes(bytes) as usize);
        // Empty content gets one chunk, so that it is authenticated too.
        let chunks = content.chunks(CHUNK_BYTES as usize).chain(content.is_empty().then_some(content));
        for (index, chunk) in (0..).zip(chunks) {
            let mut nonce = [0; NONCE_LEN];
            SystemRandom::new().fill(&mut nonce).map_err(failed)?;
            stored.extend(nonce);
            let start = stored.len();
            stored.extend(chunk);
            let nonce = Nonce::assume_unique_for_key(nonce);
            let tag = key.seal_in_place_separate_tag(nonce, associated_data(index, bytes), &mut stored[start..]);
            stored.extend(tag.map_err(failed)?.as_ref());
        }
        Ok(stored)
    }

    /// Returns `range` of the object `name`, which has `bytes` of content, from the bytes of its [`stored_range`].
    ///
    /// # Errors
    /// [`io::ErrorKind::InvalidData`] if they are not authentic.
    pub fn decrypt(&self, name: &str, bytes: u64, range: Range<u64>, stored: &[u8]) -> io::Result<Vec<u8>> {
        let key = self.of_object(name);
        let invalid = || io::Error::new(io::ErrorKind::InvalidData, "it fails authentication");
        let expected = stored_range(bytes, &range);
        if range.end > bytes || expected.end.checked_sub(expected.start) != Some(stored.len() as u64) {
            return Err(invalid());
        }

        let mut content = Vec::with_capacity(stored.len());
        for (index, chunk) in (range.start / CHUNK_BYTES..).zip(stored.chunks(STORED_CHUNK_BYTES as usize)) {
            let (nonce, sealed) = chunk.split_first_chunk().ok_or_else(invalid)?;
            let start = content.len();
            content.extend(sealed);
            let nonce = Nonce::assume_unique_for_key(*nonce);
            let opened = key.open_in_place(nonce, associated_data(index, bytes), &mut content[start..]);
            let end = start + opened.map_err(|_| invalid())?.len();
            content.truncate(end);
        }
        content.drain(..(range.start % CHUNK_BYTES) as usize);
        content.truncate((range.end - range.start) as usize);
        Ok(content)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_range_decrypts_and_any_change_is_detected() {
        let key = Key::new(&[7; 32]);
        for bytes in [0, 1, CHUNK_BYTES, CHUNK_BYTES + 1, 3 * CHUNK_BYTES - 1] {
            let content: Vec<u8> = (0..bytes).map(|at| (at % 251) as u8).collect();
            let stored = key.encrypt("a", &content).unwrap();
            assert_eq!((stored.len() as u64, content_bytes(stored.len() as u64)), (stored_bytes(bytes), bytes));
            for range in [0..bytes, bytes / 2..bytes, bytes / 3..bytes.div_ceil(2)] {
                let part = stored_range(bytes, &range);
                let read = key.decrypt("a", bytes, range.clone(), &stored[part.start as usize..part.end as usize]);
                assert_eq!(read.unwrap(), content[range.start as usize..range.end as usize]);
            }

            let is_rejected = |key: &Key, name, stored: &[u8]| {
                let bytes = content_bytes(stored.len() as u64);
                key.decrypt(name, bytes, 0..bytes, stored).is_err()
            };
            assert!(is_rejected(&key, "b", &stored) && is_rejected(&Key::new(&[8; 32]), "a", &stored));
            for at in [0, stored.len() / 2, stored.len() - 1, STORED_CHUNK_BYTES as usize % stored.len()] {
                let mut flipped = stored.clone();
                flipped[at] ^= 1;
                assert!(is_rejected(&key, "a", &flipped) && is_rejected(&key, "a", &stored[..at]), "byte {at}");
            }
        }
    }

    #[test]
    fn golden_bytes_decrypt() {
        let key = Key::new(&[7; 32]);
        assert_eq!(key.id().to_string(), "80e850d250eb0511");
        let stored = hex::decode("000102030405060708090a0bba7e1c95367794515467ab42b1640fb926dad6").unwrap();
        assert_eq!(key.decrypt("a/b", 3, 0..3, &stored).unwrap(), b"abc");
    }

    #[test]
    fn the_first_key_encrypts_and_plaintext_must_be_listed() {
        let [old, new] = ["0a", "0B"].map(|digits| digits.repeat(32));
        let keys = Keyring::parse(&format!("\u{feff}# keys\r\n {new} # new\r\n\r\n{old}\r\n")).unwrap();
        assert_eq!(keys.active().map(Key::id), Some(Key::new(&[11; 32]).id()));
        assert!(keys.find(Some(Key::new(&[10; 32]).id())).is_ok());
        assert!(keys.find(Some(KeyId(1))).is_err() && keys.find(None).is_err());
        let keys = Keyring::parse(&format!("plaintext\n{new}")).unwrap();
        assert!(keys.active().is_none() && keys.find(None).is_ok());
        for invalid in ["", "# none", "secret", &old[1..]] {
            assert!(!Keyring::parse(invalid).unwrap_err().to_string().contains("secret"));
        }
    }
}
