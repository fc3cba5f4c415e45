//! Consumers that are owned through the API.

use crate::consumers::dead_letters::dead_letter;
use crate::harness::api::{Api, Reply, cluster_of, token};
use crate::http::reads::{append_numbers, cursor_of, numbers_of, trim};
use serde_json::{Value, json};

/// Sends the owner's request `action`, which commits the cursor of `page`.
fn commit(api: &Api, action: &str, opened: &Value, page: &Value) -> Reply {
    api.post(&format!("/v1/consumers/{action}&fence={}&cursor={}", opened["fence"], cursor_of(page)), "")
}

#[test]
fn consumer_resumes_at_its_commit_on_any_agent() {
    let cluster = cluster_of(3);
    let token = token(&cluster, "app", &["--role", "append"]);
    let (api, other) = (Api::at(&cluster, "n1", &token), Api::at(&cluster, "n2", &token));
    append_numbers(&api, "stream=other", 100..103);
    append_numbers(&api, "stream=jobs", 0..10);
    api.post("/v1/consumers/open?name=c", "").problem(404, "not_found");
    let open =
        || api.send("POST", "/v1/consumers/open?name=c&stream=jobs&offset=start", &[("Idempotency-Key", "k")], b"");
    let first = open().ok();
    assert_eq!(open().ok(), first);
    let page = commit(&other, "poll?name=c&limit=4", &first, &first).ok();
    assert_eq!(numbers_of(&page), [0, 1, 2, 3]);
    for api in [&api, &other] {
        assert_eq!(numbers_of(&commit(api, "poll?name=c&limit=4", &first, &page).ok()), [4, 5, 6, 7]);
    }
    for path in ["open?name=c&stream=jobs", "seek?name=c&offset=start", "drop?name=c"] {
        assert_eq!(api.post(&format!("/v1/consumers/{path}"), "").problem(409, "conflict")["outcome"], "not_applied");
    }
    commit(&api, "poll?name=c", &first, &api.get("/v1/records").ok()).problem(400, "usage");
    let head = cursor_of(&page).split_once('-').unwrap().0;
    let beyond = json!({"cursor": format!("{head}-99s1f{}", first["fence"])});
    for action in ["poll?name=c", "close?name=c"] {
        commit(&api, action, &first, &beyond).problem(400, "usage");
    }

    let second = other.post("/v1/consumers/open?name=c&stream=jobs&take_over=true", "").ok();
    assert!(second["fence"].as_u64() > first["fence"].as_u64());
    // The client may have resent this commit, and an earlier attempt may have been applied.
    assert_eq!(commit(&api, "poll?name=c&wait=5", &first, &page).problem(409, "fenced")["outcome"], "unknown");
    let page = commit(&api, "poll?name=c", &second, &second).ok();
    assert_eq!(numbers_of(&page), [4, 5, 6, 7, 8, 9]);
    let third = std::thread::scope(|scope| {
        let standby = scope.spawn(|| api.post("/v1/consumers/open?name=c&stream=jobs&wait=60", "").ok());
        assert_eq!(commit(&api, "close?name=c", &second, &page).ok()["consumers"][0]["lag"], 0);
        standby.join().unwrap()
    });
    assert_eq!(commit(&api, "poll?name=c&wait=100ms", &third, &third).ok()["records"], json!([]));
    commit(&api, "close?name=c", &third, &third).ok();

    assert_eq!(api.post("/v1/consumers/seek?name=c&offset=-3", "").ok()["consumers"][0]["lag"], 3);
    let fourth = api.post("/v1/consumers/open?name=c&stream=jobs", "").ok();
    append_numbers(&api, "stream=jobs", 10..11);
    trim(&cluster, &api, 13);
    assert_eq!(commit(&api, "poll?name=c", &fourth, &fourth).problem(410, "trimmed")["first"], 13);
    commit(&api, "close?name=c", &fourth, &fourth).ok();
    for path in ["seek?name=c&offset=0", "open?name=new&offset=0"] {
        assert_eq!(api.post(&format!("/v1/consumers/{path}"), "").problem(410, "trimmed")["first"], 13);
    }
    assert_eq!(api.post("/v1/consumers/drop?name=c", "").ok()["consumers"], json!([]));
    api.post("/v1/consumers/drop?name=c", "").problem(404, "not_found");

    cluster.retry_on("n1", &["topic", "create", "t", "--shards", "3"]);
    (0..30).for_each(|n| drop(api.post(&format!("/v1/records?topic=t&key=k{n}"), n.to_string()).ok()));
    let mut seen = Vec::new();
    while seen.len() < 30 {
        let opened = api.post("/v1/consumers/open?name=c&topic=t&offset=start", "").ok();
        let page = commit(&other, "poll?name=c&topic=t&limit=11", &opened, &opened).ok();
        seen.extend(numbers_of(&page));
        assert_eq!(commit(&api, "close?name=c&topic=t", &opened, &page).ok()["consumers"].as_array().unwrap().len(), 3);
    }
    seen.sort_unstable();
    assert_eq!(seen, (0..30).collect::<Vec<_>>());
}

#[test]
fn owner_chooses_its_lease_and_commits_a_part_of_a_page() {
    let cluster = cluster_of(1);
    let api = Api::at(&cluster, "n1", &token(&cluster, "app", &["--role", "append"]));
    append_numbers(&api, "stream=jobs", 0..5);
    let open = |query: &str| api.post(&format!("/v1/consumers/open?name=c&stream=jobs&offset=start&{query}"), "");
    for lease in ["lease=1s", "lease=2h"] {
        open(lease).problem(400, "usage");
    }
    let first = open("lease=1h").ok();
    let page = commit(&api, "poll?name=c&wait=60", &first, &first).ok();
    let second_record = &page["records"][1];
    assert_eq!(commit(&api, "renew?name=c", &first, second_record).ok()["cursor"], second_record["cursor"]);
    assert_eq!(api.get("/v1/records").ok()["records"][0].get("cursor"), None);

    let second = open("take_over=true&lease=2s").ok();
    commit(&api, "renew?name=c", &first, &page).problem(409, "fenced");
    commit(&api, "poll?name=c&wait=2", &second, &second).problem(400, "usage");
    // This wait is shorter than the default lease.
    let third = open("wait=9").ok();
    assert_eq!(numbers_of(&commit(&api, "poll?name=c", &third, &third).ok()), [2, 3, 4]);
}

#[test]
fn consumer_gets_dead_letters_only_if_it_names_their_stream() {
    let cluster = cluster_of(1);
    let api = Api::at(&cluster, "n1", &token(&cluster, "app", &["--role", "append"]));
    let records = [dead_letter(0, "0"), dead_letter(9, "1"), dead_letter(0, "2")];
    cluster.block_on(cluster.client("n1").append(&records)).unwrap();
    assert_eq!(numbers_of(&api.get("/v1/records?offset=start").ok()), [0, 1, 2]);
    for (name, filter, expected) in [("all", "", &[1][..]), ("named", "&stream=failed", &[0, 1, 2])] {
        let opened = api.post(&format!("/v1/consumers/open?name={name}&offset=start{filter}"), "").ok();
        let page = commit(&api, &format!("poll?name={name}"), &opened, &opened).ok();
        assert_eq!(numbers_of(&page), expected);
        assert_eq!(commit(&api, &format!("close?name={name}"), &opened, &page).ok()["consumers"][0]["lag"], 0);
    }
}
