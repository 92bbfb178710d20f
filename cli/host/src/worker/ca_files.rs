//! Installs a new version of the cluster's CAs on a worker, together with the certificates that they issued for it.

use std::sync::Arc;

use anyhow::{anyhow, bail};
use kactor_apiserver::tls::ClientCertChecker;
use kactor_data_dir::ca_file::CaFile;
use kactor_data_dir::copies::ProtectedFile;
use kactor_data_dir::host_identity::HostIdentity;
use kactor_data_dir::stored_file;
use kactor_keys::ca_sync::{CaUpdate, LocalCas};
use kactor_transport::{PemCredentials, RenewalConfig};
use parking_lot::Mutex;

use super::WorkerMembership;

pub(super) struct WorkerCas {
    membership: Arc<WorkerMembership>,
    renewal: RenewalConfig,
    kubelet_clients: ClientCertChecker,
    version: Mutex<u64>,
}

impl WorkerCas {
    pub fn open(
        membership: &Arc<WorkerMembership>,
        renewal: &RenewalConfig,
        kubelet_clients: ClientCertChecker,
    ) -> anyhow::Result<Self> {
        let file = CaFile::read(&CaFile::worker_path(&membership.dir))?;
        let version = Mutex::new(file.map_or(0, |it| it.ca_set.version));
        let (membership, renewal) = (membership.clone(), renewal.clone());
        Ok(Self { membership, renewal, kubelet_clients, version })
    }

    fn save_trusted(&self, ca: &str) -> anyhow::Result<()> {
        let mut identity = self.membership.identity.lock();
        let updated = HostIdentity { ca: ca.to_owned(), ..identity.clone() };
        updated.write(&self.membership.dir)?;
        *identity = updated;
        Ok(())
    }
}

impl LocalCas for WorkerCas {
    fn saved(&self) -> (u64, String) {
        let version = self.version.lock();
        let identity = self.membership.identity.lock();
        (*version, identity.ca.clone())
    }

    fn applied_version(&self) -> anyhow::Result<u64> {
        Ok(self.saved().0)
    }

    fn csrs(&self) -> Vec<String> {
        let kubelet = self.renewal.kubelet.iter().map(|it| it.csr.clone());
        std::iter::once(self.renewal.csr.clone()).chain(kubelet).collect()
    }

    /// The version is saved last, so that an interrupted installation is repeated.
    fn install(&self, update: CaUpdate) -> anyhow::Result<()> {
        let mut version = self.version.lock();
        let ca_set = &update.file.ca_set;
        if ca_set.version <= *version {
            return Ok(());
        }
        let ([host, serving], Some(kubelet)) = (&update.certificates[..], &self.renewal.kubelet)
        else {
            bail!("the response lacks this host's certificates");
        };
        let (cert, key) = (host.certificate.clone(), self.renewal.key.clone());
        let pems = PemCredentials { cert, key, ca: ca_set.trusted().concat() };
        // These two calls write nothing to disk, so a host with a full disk still stays connected and rejects a revoked
        // CA.
        self.kubelet_clients.set_ca(&pems.ca)?;
        self.renewal.transport.set_credentials(&pems)?;
        self.save_trusted(&pems.ca)?;
        (self.renewal.save)(&pems)
            .and_then(|()| (kubelet.save)(serving))
            .map_err(|it| anyhow!(it))?;
        ProtectedFile::WorkerRotatedCas
            .write(&self.membership.dir, &stored_file::encode(&update.file)?)?;
        *version = ca_set.version;
        tracing::info!(version = ca_set.version, "the cluster's CAs have changed");
        Ok(())
    }
}
