use std::{fs, os::unix::fs::PermissionsExt};

use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose, IsCa, KeyPair, date_time_ymd,
};
use tempfile::TempDir;

use super::*;

const DAY_S: i64 = 86_400;

fn initialized(days: u32) -> TempDir {
    let dir = TempDir::new().unwrap();
    Authority::init(dir.path(), &["db1.example".to_owned(), "10.0.0.1".to_owned()], days).unwrap();
    dir
}

fn open(dir: &Path) -> Result<Certificates, String> {
    Certificates::open(dir.to_owned()).map_err(|error| error.to_string())
}

fn ca_params(name: &str, expiry_year: i32) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.not_after = date_time_ymd(expiry_year, 1, 1);
    params
}

#[test]
fn init_writes_private_keys_and_never_overwrites() {
    let dir = initialized(30);
    for key in ["ca.key", "node.key", "operator.key"] {
        assert_eq!(fs::metadata(dir.path().join(key)).unwrap().permissions().mode() & 0o777, 0o600);
    }
    let node = CertificateInfo::read(&dir.path().join("node.crt")).unwrap().remove(0);
    assert_eq!(node.names, [NODE_NAME, "localhost", "127.0.0.1", "::1", "db1.example", "10.0.0.1"]);
    assert_eq!(node.role(), Some(CertificateRole::Node));
    let expiry = open(dir.path()).unwrap().expiry();
    assert_eq!((expiry.ca_s - expiry.node_s + 60) / DAY_S, 3_650 - 30);
    fs::remove_file(dir.path().join("ca.key")).unwrap();
    assert!(matches!(Authority::init(dir.path(), &[], 30), Err(IssueError::Exists(_))));
    assert!(!dir.path().join("ca.key").exists(), "a refused command writes nothing");
}

#[test]
fn invalid_hosts_and_days_are_refused() {
    let dir = TempDir::new().unwrap();
    for (host, days) in [("a:7400", 1), ("", 1), ("a b", 1), ("é", 1), ("*", 1), ("a", 0), ("a", u32::MAX)] {
        let refused = Authority::init(dir.path(), &[host.to_owned()], days);
        assert!(matches!(refused, Err(IssueError::Invalid(_))), "{host:?} {days}");
    }
    Authority::init(dir.path(), &["*.galoo.example".to_owned(), "fe80::1".to_owned()], 1).unwrap();
}

#[test]
fn the_ca_that_matches_the_key_signs_and_its_key_is_not_copied() {
    let (old, new, out) = (initialized(1), initialized(1), TempDir::new().unwrap());
    let ca = |dir: &TempDir| fs::read_to_string(dir.path().join("ca.crt")).unwrap();
    let only_new = ca(&new);
    fs::write(new.path().join("ca.crt"), ca(&old) + &only_new).unwrap();
    let authority = Authority::open(new.path()).unwrap();
    assert_eq!(authority.issue_node(out.path(), &[], CERTIFICATE_DAYS_MAX).unwrap().len(), 3);
    assert_eq!(authority.issue_operator(out.path(), 1).unwrap().len(), 2, "an identical ca.crt is kept");
    assert!(!out.path().join("ca.key").exists());
    fs::write(out.path().join("ca.crt"), only_new).unwrap();
    let expiry = open(out.path()).unwrap().expiry();
    assert_eq!(expiry.node_s, expiry.ca_s, "a certificate does not outlive its CA");
}

#[test]
fn a_certificate_that_peers_would_reject_is_refused_with_the_fix() {
    let key = || KeyPair::generate().unwrap();
    let root = CertifiedIssuer::self_signed(ca_params("root", 2200), key()).unwrap();
    let unrelated = CertifiedIssuer::self_signed(ca_params("unrelated", 2001), key()).unwrap();
    let intermediate = CertifiedIssuer::signed_by(ca_params("intermediate", 2100), key(), &root).unwrap();
    let dir = TempDir::new().unwrap();
    let write = |file: &str, text: String| fs::write(dir.path().join(file), text).unwrap();
    write("ca.crt", unrelated.pem() + &root.pem());
    let with = |change: fn(&mut CertificateParams), chain: &str| {
        let mut params = CertificateParams::new([NODE_NAME.to_owned()]).unwrap();
        let key = key();
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        change(&mut params);
        write("node.crt", params.signed_by(&key, &intermediate).unwrap().pem() + chain);
        write("node.key", key.serialize_pem());
        open(dir.path())
    };
    let chain = intermediate.pem();
    for (refused, fix) in [
        (with(|_| (), ""), "append the intermediate"),
        (with(|params| params.not_after = date_time_ymd(2001, 1, 1), &chain), "renew it"),
        (with(|params| params.not_before = date_time_ymd(3000, 1, 1), &chain), "check the clocks"),
        (with(|params| params.subject_alt_names.clear(), &chain), "DNS:galoo-node"),
        (with(|params| params.extended_key_usages.truncate(1), &chain), "serverAuth and clientAuth"),
        (with(|params| drop(params.extended_key_usages.remove(0)), &chain), "serverAuth and clientAuth"),
    ] {
        let error = refused.unwrap_err();
        assert!(error.contains("node.crt: ") && error.contains(fix), "{error}");
    }
    assert_eq!(with(|_| (), &chain).unwrap().expiry().ca_s, date_time_ymd(2100, 1, 1).unix_timestamp());
    write("node.key", key().serialize_pem());
    assert!(open(dir.path()).unwrap_err().contains("the key does not match"));
    write("node.key", key().serialize_pem().replace('\n', " "));
    assert!(open(dir.path()).unwrap_err().ends_with("an unencrypted private key in PEM format"));
}

#[test]
fn a_reload_takes_effect_only_once_the_files_agree() {
    let dir = initialized(1);
    let renewed = initialized(100);
    let certificates = open(dir.path()).unwrap();
    let before = certificates.expiry();
    for (seconds, file) in (1..).zip(FILES) {
        assert_eq!(certificates.expiry(), before);
        fs::copy(renewed.path().join(file), dir.path().join(file)).unwrap();
        // The file system's clock may not have ticked since the first version was written.
        let copy = fs::File::open(dir.path().join(file)).unwrap();
        copy.set_modified(std::time::UNIX_EPOCH + Duration::from_secs(seconds)).unwrap();
    }
    assert_eq!(certificates.expiry(), open(renewed.path()).unwrap().expiry());
}
