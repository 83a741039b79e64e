//! Lists the pods of a service through the Kubernetes API, with the pod's service account.
use leveret_client::http::{
    HttpClient, HttpOptions, HttpUrl, Identity, Method, Redirects, Trust, send,
};
use leveret_cluster::admission::discovery::Presence;
use serde_json::Value;
use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;
// rabbitmq: rabbitmq_peer_discovery_k8s, up to 4.0

use super::Candidate;
use crate::config::formation::join_address;

/// The directory of the service account's files.
const ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

/// How long a request may take, with its DNS lookup.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(12);

/// The size limit of the endpoints object in bytes. A larger one counts as no response.
const RESPONSE_BYTES_MAX: usize = 4 * 1024 * 1024;

/// The `cluster_formation.k8s.*` settings.
pub(super) struct Api {
    keys: BTreeMap<String, String>,
    /// The host in this node's name.
    own_host: String,
    /// The port on which the pods listen for peers.
    port: u16,
}

/// The pods of a service, ready or not.
#[derive(Debug, Default)]
pub(super) struct Endpoints {
    pub(super) has_this_pod: bool,
    pub(super) others: Vec<Candidate>,
}

impl Api {
    pub(super) fn new(keys: &BTreeMap<String, String>, own_host: &str, port: u16) -> Self {
        Self { keys: keys.clone(), own_host: own_host.to_owned(), port }
    }

    /// Reads the service's endpoints. The files are read each time, because the token is rotated.
    pub(super) async fn endpoints(&self) -> Result<Endpoints, String> {
        let object = self.fetch().await;
        object.map(|object| self.parse(&object)).map_err(|error| {
            format!(
                "cannot list the pods through the Kubernetes API (cluster_formation.k8s): {error}"
            )
        })
    }

    fn get(&self, key: &str) -> Option<&str> {
        self.keys.get(&format!("k8s.{key}")).map(String::as_str)
    }

    fn path(&self, key: &str, file: &str) -> String {
        self.get(key).map_or_else(|| format!("{ACCOUNT}/{file}"), str::to_owned)
    }

    async fn fetch(&self) -> anyhow::Result<Value> {
        let read = |path: String| match std::fs::read_to_string(&path) {
            Ok(text) => Ok(text.trim().to_owned()),
            Err(error) => Err(anyhow::anyhow!("{path}: {error}")),
        };
        let token = read(self.path("token_path", "token"))?;
        let namespace = read(self.path("namespace_path", "namespace"))?;
        let host = self.get("host").unwrap_or("kubernetes.default.svc.cluster.local");
        let server = join_address(host, self.get("port").unwrap_or("443").parse()?);
        let scheme = self.get("scheme").unwrap_or("https");
        let service = self.get("service_name");
        let path =
            format!("api/v1/namespaces/{namespace}/endpoints/{}", service.unwrap_or("rabbitmq"));
        let url: HttpUrl = format!("{scheme}://{server}/{path}").parse()?;
        let client = HttpClient::direct(&url, self.options()?)?;
        let request = client.request(Method::GET, &url).bearer_auth(token);
        let response = send(request, RESPONSE_BYTES_MAX).await?;
        anyhow::ensure!(response.status.is_success(), "GET /{path}: status {}", response.status);
        Ok(serde_json::from_slice(&response.body)?)
    }

    fn options(&self) -> anyhow::Result<HttpOptions> {
        let authority = self.get("tls.cacertfile").map(str::to_owned);
        let path = authority.unwrap_or_else(|| self.path("cert_path", "ca.crt")).into();
        let trust = match self.get("tls.verify") {
            Some("verify_none") => Trust::AnyCertificate,
            _ => Trust::File { path, key: "cluster_formation.k8s.cert_path" },
        };
        let identity = self.get("tls.certfile").zip(self.get("tls.keyfile")).map(|(cert, key)| {
            let cert = ("cluster_formation.k8s.tls.certfile", Path::new(cert));
            Identity::read(cert, ("cluster_formation.k8s.tls.keyfile", Path::new(key)))
        });
        Ok(HttpOptions {
            trust,
            identity: identity.transpose()?,
            connect_timeout: REQUEST_TIMEOUT,
            timeout: Some(REQUEST_TIMEOUT),
            keep_alive: None,
            redirects: Redirects::Never,
        })
    }

    /// Includes the pods that are not ready: a member is not ready while it waits for its peers.
    fn parse(&self, object: &Value) -> Endpoints {
        let mut endpoints = Endpoints::default();
        let subsets = object["subsets"].as_array().into_iter().flatten();
        let lists = subsets.flat_map(|subset| [&subset["addresses"], &subset["notReadyAddresses"]]);
        let suffix = self.get("hostname_suffix").unwrap_or_default();
        let own_pod = self.own_host.split('.').next();
        for entry in lists.filter_map(Value::as_array).flatten() {
            let ip = entry["ip"].as_str();
            let pod = entry["hostname"].as_str().or_else(|| entry["targetRef"]["name"].as_str());
            if ip == Some(self.own_host.as_str()) || pod.is_some() && pod == own_pod {
                endpoints.has_this_pod = true;
                continue;
            }
            let by_name = if self.get("address_type") == Some("hostname") { pod } else { None };
            let by_name = by_name.map(|pod| join_address(&format!("{pod}{suffix}"), self.port));
            let mut addresses = by_name.into_iter().chain(ip.map(|ip| join_address(ip, self.port)));
            if let Some(address) = addresses.next() {
                let fallback = addresses.next();
                let presence = Presence::Configured;
                endpoints.others.push(Candidate { address, fallback, presence });
            }
        }
        endpoints
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pods_are_addressed_by_name_or_ip_whether_ready_or_not() {
        let object = serde_json::json!({"subsets": [{
            "addresses": [{"ip": "10.0.0.1", "hostname": "mq-0"}],
            "notReadyAddresses": [{"ip": "fd00::2", "targetRef": {"name": "mq-1"}}, {}],
        }]});
        let others = |kind: &str, own: &str| {
            let keys = [("k8s.address_type", kind), ("k8s.hostname_suffix", ".nodes")];
            let keys = keys.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
            let endpoints = Api::new(&keys, own, 7).parse(&object);
            let others =
                endpoints.others.into_iter().flat_map(|it| [Some(it.address), it.fallback]);
            (endpoints.has_this_pod, others.flatten().collect::<Vec<_>>().join(" "))
        };
        assert_eq!(others("hostname", "mq-0.nodes"), (true, "mq-1.nodes:7 [fd00::2]:7".into()));
        assert_eq!(others("ip", "10.0.0.1"), (true, "[fd00::2]:7".into()));
        assert_eq!(others("ip", "10.0.0.9"), (false, "10.0.0.1:7 [fd00::2]:7".into()));
    }
}
