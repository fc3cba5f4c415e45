//! End-to-end test of the example replicated state machine (a counter), using a client and a real agent.

use crate::client::retries::Retries;
use crate::client::{Client, ConnectOptions, TIMEOUT_DEFAULT};
use crate::config::Config;
use crate::machine::counter::{Counter, LIMIT, Overflow};
use crate::server::Agent;
use quorate_certs::{AgentName, Authority, ClusterId, Identity, Role, Subject, Validity};

#[test]
fn counter_returns_typed_results_and_survives_a_restart() {
    let home = tempfile::tempdir().unwrap();
    let cluster = ClusterId::random().unwrap();
    let authority = Authority::create(cluster).unwrap();
    let agent = Subject::agent(cluster, AgentName::new("n1").unwrap());
    let certs = Some(authority.issue_to(&agent, Validity::default(), home.path()).unwrap());
    let client = Subject::client(cluster, Role::Append, AgentName::new("app").unwrap());
    let issued = authority.issue(&client, Validity::default()).unwrap();
    let (data, bind) = (Some(home.path().join("data")), "127.0.0.1:0".parse().unwrap());
    let config = Config { data, certs, bind, bootstrap: true, ..Config::default() };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();

    for before in [0, 40] {
        let agent = Agent::from_config(&config).unwrap();
        runtime.block_on(async {
            let options = ConnectOptions::new([agent.addr().to_string()], Identity::from_issued(&issued).unwrap());
            let client = Client::connect(options).await.unwrap();
            let retries = &mut Retries::once(tokio::time::Instant::now() + TIMEOUT_DEFAULT);
            assert_eq!(client.query_machine::<Counter>(&()).await.unwrap(), before);
            assert_eq!(client.submit::<Counter>(&40, retries).await.unwrap(), Ok(before + 40));
            assert_eq!(client.submit::<Counter>(&LIMIT, retries).await.unwrap(), Err(Overflow { value: before + 40 }));
            client.close().await;
        });
    }
}
