//! Generates kubeadm-style keys, certificates and kubeconfigs.

use std::fs;
use std::net::{IpAddr, Ipv4Addr};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Result;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose,
    SanType,
};

/// The first address of the Service network: the `kubernetes` Service.
pub const SERVICE_ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 96, 0, 1);

/// A certificate and its key, as files.
#[derive(Debug, Clone)]
pub struct KeyPairFiles {
    /// The certificate in PEM format.
    pub certificate: PathBuf,
    /// The private key in PEM format. Only its owner can read the file.
    pub key: PathBuf,
}

/// The cluster's certificate authority.
#[derive(Debug)]
pub struct Pki {
    /// The directory to which all certificates and keys are written.
    dir: PathBuf,
    issuer: Issuer<'static, KeyPair>,
    /// The CA certificate.
    pub ca: PathBuf,
    /// The private key that signs service account tokens.
    pub service_account_key: PathBuf,
    /// The public key that verifies service account tokens.
    pub service_account_public: PathBuf,
}

impl Pki {
    /// Creates a CA in `dir`.
    ///
    /// # Errors
    /// If a file cannot be written.
    pub fn create(dir: &Path) -> Result<Self> {
        fs::create_dir_all(dir)?;
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, "kubernetes");
        params.key_usages =
            vec![KeyUsagePurpose::DigitalSignature, KeyUsagePurpose::KeyEncipherment, KeyUsagePurpose::KeyCertSign];

        let key = KeyPair::generate()?;
        let certificate = params.self_signed(&key)?;
        let ca = dir.join("ca.crt");
        fs::write(&ca, certificate.pem())?;

        let service_account_key = dir.join("sa.key");
        let service_account_public = dir.join("sa.pub");
        let service_account = KeyPair::generate()?;
        write_private(&service_account_key, &service_account.serialize_pem())?;
        fs::write(&service_account_public, service_account.public_key_pem())?;

        let issuer = Issuer::new(params, key);
        Ok(Self { dir: dir.to_owned(), issuer, ca, service_account_key, service_account_public })
    }

    /// The serving certificate of a node's API server with exactly kubeadm's names: the node, the `kubernetes`
    /// Service, the advertised address, the control plane's endpoint. No `localhost`, no 127.0.0.1.
    ///
    /// # Errors
    /// If a file cannot be written.
    pub fn api_server(&self, node: &str, advertised: Ipv4Addr, endpoint: Ipv4Addr) -> Result<KeyPairFiles> {
        let names = [
            node,
            "kubernetes",
            "kubernetes.default",
            "kubernetes.default.svc",
            "kubernetes.default.svc.cluster.local",
        ];
        let mut params = CertificateParams::new(names.map(str::to_owned))?;
        let addresses = [SERVICE_ADDRESS, advertised, endpoint];
        params.subject_alt_names.extend(addresses.map(|address| SanType::IpAddress(IpAddr::V4(address))));
        // The same servers are behind the VIPs of ARP mode.
        params.subject_alt_names.extend([crate::lan::vip(), crate::lan::vip6()].map(SanType::IpAddress));
        params.distinguished_name.push(DnType::CommonName, "kube-apiserver");
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        self.issue(&format!("apiserver-{node}"), params)
    }

    /// A server certificate for an address. It also allows client authentication, because etcd's gateway connects to
    /// etcd with it.
    ///
    /// # Errors
    /// If a file cannot be written.
    pub fn web_server(&self, name: &str, address: IpAddr) -> Result<KeyPairFiles> {
        let mut params = CertificateParams::default();
        params.subject_alt_names.push(SanType::IpAddress(address));
        params.distinguished_name.push(DnType::CommonName, name);
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        self.issue(name, params)
    }

    /// A client certificate for this user and group.
    ///
    /// # Errors
    /// If a file cannot be written.
    pub fn client(&self, user: &str, group: Option<&str>) -> Result<KeyPairFiles> {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, user);
        if let Some(group) = group {
            params.distinguished_name.push(DnType::OrganizationName, group);
        }
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        self.issue(user, params)
    }

    /// A client certificate that has expired.
    ///
    /// # Errors
    /// If a file cannot be written.
    pub fn expired_client(&self, user: &str) -> Result<KeyPairFiles> {
        const START_OF_2020: Duration = Duration::from_secs(1_577_836_800);
        self.client_until(user, START_OF_2020)
    }

    /// A client certificate that expires this long after the Unix epoch.
    pub(crate) fn client_until(&self, user: &str, expiry: Duration) -> Result<KeyPairFiles> {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, user);
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        params.not_after = rcgen::date_time_ymd(1970, 1, 1) + expiry;
        self.issue(user, params)
    }

    /// Signs a certificate for a new key, and writes them to `<name>.crt` and `<name>.key`.
    fn issue(&self, name: &str, mut params: CertificateParams) -> Result<KeyPairFiles> {
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature, KeyUsagePurpose::KeyEncipherment];
        params.use_authority_key_identifier_extension = true;
        let key = KeyPair::generate()?;
        let certificate = params.signed_by(&key, &self.issuer)?;

        let pair = KeyPairFiles {
            certificate: self.dir.join(format!("{name}.crt")),
            key: self.dir.join(format!("{name}.key")),
        };
        fs::write(&pair.certificate, certificate.pem())?;
        write_private(&pair.key, &key.serialize_pem())?;
        Ok(pair)
    }

    /// Writes a kubeconfig for a client at one API server.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn kubeconfig(&self, file: &Path, server: &str, client: &KeyPairFiles) -> Result<()> {
        let text = format!(
            "apiVersion: v1\nkind: Config\ncurrent-context: testbed\n\
             clusters:\n- name: testbed\n  cluster:\n    server: {server}\n    certificate-authority: {}\n\
             users:\n- name: testbed\n  user:\n    client-certificate: {}\n    client-key: {}\n\
             contexts:\n- name: testbed\n  context:\n    cluster: testbed\n    user: testbed\n",
            self.ca.display(),
            client.certificate.display(),
            client.key.display()
        );
        write_private(file, &text)
    }
}

fn write_private(path: &Path, text: &str) -> Result<()> {
    fs::write(path, text)?;
    fs::set_permissions(path, PermissionsExt::from_mode(0o600))?;
    Ok(())
}
