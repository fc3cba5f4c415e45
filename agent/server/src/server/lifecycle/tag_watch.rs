//! Passes the configured tags to the node when a reload changes them.

use quorate_node::node::Input;
use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::watch;

/// The tags of the configuration, and those that announce the agent's ports.
pub(super) struct TagWatch {
    pub(super) configured: watch::Receiver<Vec<(String, String)>>,
    pub(super) of_ports: Vec<(String, String)>,
}

impl TagWatch {
    /// Runs until it is aborted.
    pub(super) async fn run(mut self, inputs: UnboundedSender<Input>) {
        while self.configured.changed().await.is_ok() {
            let tags = self.configured.borrow_and_update().iter().chain(&self.of_ports).cloned().collect();
            let _ = inputs.send(Input::ConfiguredTags(tags));
        }
    }
}
