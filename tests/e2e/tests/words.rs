//! Tests the errors that the command line gives for misspelt names and invalid input.

use felix_e2e::Home;

#[tokio::test]
async fn a_misspelt_stream_fails_at_once_and_suggests_the_right_name() {
    let home = Home::new(env!("CARGO_BIN_EXE_felix-e2e")).unwrap();
    let node = home.start().await.unwrap();
    for command in ["sub", "read"] {
        let output = home.felixctl(&[command, "ordrs"]).await.unwrap();
        let errors = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(3), "{command}: {errors}");
        assert!(errors.contains("orders"), "{command}: {errors}");
    }
    let output = home.felixctl(&["pub", "ordrs", "x"]).await.unwrap();
    assert_eq!(output.status.code(), Some(3));
    node.stop().await.unwrap();
}

#[tokio::test]
async fn a_name_of_dots_reaches_no_other_route() {
    let home = Home::new(env!("CARGO_BIN_EXE_felix-e2e")).unwrap();
    let node = home.start().await.unwrap();
    let output = home
        .felixctl(&["keys", "retire", "..", "-y"])
        .await
        .unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(errors.contains("\"..\" is not a valid name"), "{errors}");
    assert_eq!(output.status.code(), Some(2));
    node.stop().await.unwrap();
}

#[tokio::test]
async fn a_usage_error_has_its_own_exit_status() {
    let home = Home::new(env!("CARGO_BIN_EXE_felix-e2e")).unwrap();
    let output = home.felixctl(&["pub"]).await.unwrap();
    assert_eq!(output.status.code(), Some(2));
    let output = home
        .felixctl(&[
            "--brokers",
            "127.0.0.1:1",
            "--tenant",
            "dev",
            "--token",
            "x",
            "stream",
            "ls",
        ])
        .await;
    assert_ne!(output.unwrap().status.code(), Some(0));
}
