//! From which of the runtime's handlers a pod gets its sandbox.

use api::core::v1::Pod;
use api::node::v1::RuntimeClass;
use cri::v1;

use super::Worker;
use crate::images::describe;
use crate::pod::spec;

impl Worker {
    /// Makes a sandbox with the handler of the pod's RuntimeClass, and answers with its id.
    pub(super) async fn run_sandbox(
        &self,
        pod: &Pod,
        config: v1::PodSandboxConfig,
    ) -> Result<String, String> {
        let mut handler = String::new();
        if let Some(name) = spec::spec(pod).runtime_class_name.as_deref().filter(|name| !name.is_empty()) {
            let class = self.context.client.get::<RuntimeClass>("", name).await;
            handler = class.map_err(|e| format!("reading RuntimeClass {name:?}: {}", e.chain()))?.handler;
        }
        let _making = self.making.lock().await;
        self.context.runtime.client.run_pod_sandbox(config, &handler).await.map_err(|e| describe(&e))
    }
}
