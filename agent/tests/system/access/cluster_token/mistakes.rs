//! Mistakes with a cluster token get an error with the next step, and never show the token.

use super::Fleet;
use crate::harness::output::CommandOutput;

#[test]
fn agent_refuses_a_token_that_it_cannot_use_and_leaves_no_identity() {
    let fleet = Fleet::new(1, 1);
    let (token, light) = (fleet.token(), fleet.generate(&["--light"]));
    for (text, args, why) in [
        ("correct horse battery staple", &["--expect", "3"][..], "does not start with"),
        (&token[..70], &["--expect", "3"], "70 characters instead of 76"),
        (&light, &["--expect", "3"], "a light token cannot be used together with --expect"),
        (&token, &["--bootstrap"], "cannot be used together with --bootstrap"),
        (&token, &["--expect", "3", "--feature-level-max", "12"], "it must be at least 13"),
    ] {
        fleet.write_tokens("given", &[text]);
        for check in [&[][..], &["--check"]] {
            let output = CommandOutput::run(&mut fleet.command(0, "given", &[args, check].concat()));
            assert!(output.code == 78 && output.err.contains(why), "{why}: {} {}", output.code, output.err);
            assert!(!output.err.contains(&token[4..30]) && !output.err.contains(&light[4..30]), "{}", output.err);
        }
        assert!(!fleet.cluster.identity_dir("n0").exists());
    }
    let mut login = fleet.cluster.command(&["login", "--addr", &fleet.addrs[0].to_string(), "--certs"]);
    let output = CommandOutput::run(login.arg(fleet.cluster.path("client")).env("QUORATE_TOKEN", &token));
    assert!(output.code != 0 && output.err.contains("only agents can use it"), "{}", output.err);
}

#[test]
fn machine_that_began_with_a_wrong_token_founds_the_cluster_once_that_is_corrected() {
    let mut fleet = Fleet::new(3, 3);
    fleet.write_tokens("wrong", &[&fleet.generate(&[])]);
    fleet.start_with(0, "wrong", &["--expect", "3"]);
    (1..3).for_each(|machine| fleet.start(machine));
    fleet.wait_status(1, "not admitted");
    fleet.cluster.stop("n0");
    fleet.start(0);
    fleet.one_log(0..3);
}
