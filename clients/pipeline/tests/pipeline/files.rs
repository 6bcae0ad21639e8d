//! The program, with files and standard streams as its source and sinks.

use std::process::Command;

pub(crate) const PIPE: &str = "name: p\nsource: {file: '-'}\ndestinations:\n  - file: '-'\n";

pub(crate) struct Folder(tempfile::TempDir);

#[derive(Debug)]
pub(crate) struct Run {
    pub(crate) code: i32,
    pub(crate) out: String,
    pub(crate) err: String,
}

#[test]
fn a_mistake_is_refused_with_its_line_and_the_nearest_choice() {
    let kafka = "name: p\nkafka: {k: {brokers: 'b:1'}}\nsource: {topic: in}\n";
    let cases = [
        (format!("{PIPE}    filter: ! value.a"), ":5:", "quotes"),
        (format!("{PIPE}    filter:"), ":5:", "null"),
        (
            format!("{PIPE}    value: value{}", ".a".repeat(8000)),
            ":5:",
            "",
        ),
        (
            format!("{PIPE}    value: 1{}", "+1".repeat(8000)),
            ":5:",
            "",
        ),
        (
            format!("{PIPE}    fliter: 'true'"),
            ":5:",
            "did you mean `filter`?",
        ),
        (
            format!("{PIPE}delivery: at_leest_once"),
            ":5:",
            "did you mean `at_least_once`?",
        ),
        (
            format!("{PIPE}    filter: valeu.a > 1"),
            ":5:",
            "did you mean `value`?",
        ),
        (
            format!("{PIPE}    key: msk(value.a)"),
            ":5:",
            "did you mean `mask`?",
        ),
        (format!("{PIPE}    filter: value.a >"), ":5:", "faulty"),
        (
            format!("{PIPE}    key: hmac_sha256('pii', key)"),
            ":5:",
            "`secrets`",
        ),
        (
            format!("{PIPE}    on_error: dead_letter"),
            ":5:",
            "no `dead_letters`",
        ),
        (format!("{PIPE}    ttl: 1s"), ":4:", "goes with cache"),
        (
            format!("{PIPE}admin: {{listen: '0.0.0.0:9464'}}"),
            ":5:",
            "token_file",
        ),
        (
            format!("{kafka}delivery: exactly_once\ndestinations: [{{stream: out}}]"),
            ":5:",
            "cannot span a Kafka topic and a stream",
        ),
        (
            format!("{kafka}delivery: effectively_once\ndestinations: [{{topic: out}}]"),
            ":5:",
            "use ordered_at_least_once",
        ),
        (
            format!("{kafka}destinations: [{{topic: out}}]\ndead_letters: {{topic: in}}"),
            ":5:",
            "loop",
        ),
        (
            format!("{kafka}destinations: [{{url: 'http://127.0.0.1/'}}]"),
            ":4:",
            "allow_private",
        ),
        (
            kafka.replace("'b:1'", "'b:1', properties: {acks: '1'}")
                + "destinations: [{topic: out}]",
            ":2:",
            "`acks`",
        ),
    ];
    for (text, line, words) in cases {
        let run = Folder::with(&text).run(&["run"], b"");
        assert!(
            run.code == 1 && run.err.contains(&format!("p.yaml{line}")) && run.err.contains(words),
            "{text}\n{run:?}"
        );
    }
}

#[test]
fn exactly_once_is_accepted_only_where_one_transaction_reaches() {
    let (topic, stream) = ("{topic: in, cluster: a}", "{stream: in}");
    let (near, far) = ("{topic: out, cluster: a}", "{topic: out, cluster: b}");
    let (near_letters, letters) = ("{topic: dead, cluster: a}", "{stream: dead}");
    let cases = [
        (topic, near, near_letters, None),
        (stream, "{stream: out}", letters, None),
        (topic, far, near_letters, Some("two Kafka clusters")),
        (topic, near, letters, Some("a Kafka topic and a stream")),
        (stream, near, letters, Some("a stream and a Kafka topic")),
        (stream, "{cache: out}", letters, Some("and a cache")),
        (stream, "{counter: out}", letters, Some("and a counter")),
        (
            stream,
            "{url: 'https://a.example'}",
            letters,
            Some("and a webhook"),
        ),
        (stream, "{stream: out}", "{file: dead}", Some("and a file")),
        (
            "{file: in}",
            "{stream: out}",
            letters,
            Some("a file keeps no position"),
        ),
    ];
    for (source, destination, letters, why) in cases {
        let text = format!(
            "name: p\ndelivery: exactly_once\nkafka: {{a: {{brokers: 'a:1'}}, b: {{brokers: 'b:1'}}}}\n\
             source: {source}\ndestinations: [{destination}]\ndead_letters: {letters}"
        );
        let run = Folder::with(&text).run(&["check"], b"");
        assert_eq!(run.code, i32::from(why.is_some()), "{text}\n{run:?}");
        let said = format!("{}{}", run.out, run.err);
        assert!(said.contains(why.unwrap_or_default()), "{text}\n{run:?}");
    }
}

#[test]
fn check_has_an_exit_code_for_each_verdict() {
    let folder = Folder::with(&format!("{PIPE}    key: sha256(value.mail)"));
    assert_eq!(folder.run(&["check"], b"").code, 0);
    assert_eq!(folder.run(&["check", "--deny-warnings"], b"").code, 3);
    std::fs::remove_file(folder.0.path().join("p.yaml")).unwrap();
    assert_eq!(folder.run(&["check"], b"").code, 2);
}

/// OpenSSL's handler would crash librdkafka's threads, but only in about one of 200 stops.
#[cfg(all(target_os = "linux", target_env = "gnu"))]
#[test]
fn the_program_ends_without_running_exit_handlers() {
    let mut command = Command::new(env!("CARGO_BIN_EXE_felix-pipeline"));
    let output = command.arg("schema").env("LD_DEBUG", "files").output();
    let output = output.unwrap();
    assert!(output.status.success());
    assert!(output.stdout.ends_with(b"}\n"));
    let loader_log = String::from_utf8_lossy(&output.stderr);
    assert!(loader_log.contains("calling init"), "{loader_log}");
    assert!(!loader_log.contains("calling fini"), "{loader_log}");
}

#[test]
fn files_saved_on_windows_work() {
    let folder = Folder::with(
        &format!("\u{feff}{PIPE}    filter: |\n      value.a\n      > 1\n").replace('\n', "\r\n"),
    );
    assert_eq!(
        folder
            .run(&["run"], b"\xef\xbb\xbf{\"a\":2}\r\n{\"a\":1}\r\n\r\n")
            .out,
        "{\"a\":2}\n"
    );
}

#[test]
fn fields_that_no_expression_touches_keep_their_bytes() {
    let input = br#"{"z":18446744073709551615,"big":123456789012345678901234567890,"f":1.10,"u":{"mail":"a","n":1e3},"l":[{"pin":1,"k":2}]}"#;
    let edited = Folder::with(&format!(
        "{PIPE}    set: {{u.mail: mask(value.u.mail), new.x: 1 + 1}}\n    remove: [l.pin]"
    ));
    let wanted = r#"{"z":18446744073709551615,"big":123456789012345678901234567890,"f":1.10,"u":{"mail":"*","n":1e3},"l":[{"k":2}],"new":{"x":2}}"#;
    assert_eq!(edited.run(&["run"], input).out.trim(), wanted);
    let selected = Folder::with(&format!(
        "{PIPE}    select: {{z: value.z, big: value.big, n: value.u.n}}"
    ));
    assert_eq!(
        selected.run(&["run"], input).out.trim(),
        r#"{"z":18446744073709551615,"big":123456789012345678901234567890,"n":1e3}"#
    );
}

#[test]
fn the_functions_give_known_results() {
    let cases = [
        // RFC 4231, test case 2.
        (
            "hmac_sha256('pii', 'what do ya want for nothing?')",
            "\"5bdcc146bf60754e6a042426089575c75a003f089d2739839dec58b964ec3843\"",
        ),
        (
            "mask('4111222233334444', 4) + mask('åb', 4)",
            "\"************4444**\"",
        ),
        ("regex_replace('a1b22', '[0-9]+', '#')", "\"a#b#\""),
        (
            "format_time(parse_time('01.03.2024 23:30', '%d.%m.%Y %H:%M'), '%F %R', 'Europe/Oslo')",
            "\"2024-03-02 00:30\"",
        ),
        (
            "from_unix_ms(1500) + duration('1h')",
            "\"1970-01-01T01:00:01.500Z\"",
        ),
        ("unix_ms(timestamp('1970-01-01T00:00:02Z'))", "2000"),
        ("sum(value.l.filter(x, x > 1).map(x, x * 2))", "10"),
        ("value.l.sortBy(x, -x).slice(0, 2)", "[3,2]"),
        (
            "[value.?none.orValue('d'), coalesce([null, 2]), math.greatest(1, 2), value.l.size() > 2.5]",
            "[\"d\",2,2,true]",
        ),
        (
            "from_json(string(from_base64(to_base64(to_json({'a': 1}))))).a",
            "1",
        ),
        (
            "'A b'.lowerAscii().split(' ').join('-').replace('-', '_').substring(1).trim()",
            "\"_b\"",
        ),
        (
            "[topic, offset, key, headers, size(raw)]",
            "[\"-\",1,null,{},13]",
        ),
    ];
    let select: String = cases
        .iter()
        .enumerate()
        .map(|(index, (cel, _))| format!("      f{index}: |-\n        {cel}\n"))
        .collect();
    let folder = Folder::with(&format!(
        "secrets: {{pii: key}}\n{PIPE}    select:\n{select}"
    ));
    std::fs::write(folder.0.path().join("key"), "Jefe\n").unwrap();
    let run = folder.run(&["run"], br#"{"l":[1,2,3]}"#);
    let wanted: Vec<String> = cases
        .iter()
        .enumerate()
        .map(|(index, (_, json))| format!("\"f{index}\":{json}"))
        .collect();
    assert_eq!(
        run.out.trim(),
        format!("{{{}}}", wanted.join(",")),
        "{}",
        run.err
    );
}

#[test]
fn a_failed_record_goes_where_the_file_says() {
    let input = b"{\"a\":1}\n{\"b\":\"private\"}\n{\"a\":3}\n";
    let halted = Folder::with(&format!("{PIPE}    value: value.a")).run(&["run"], input);
    assert!(
        halted.code == 1 && halted.out == "1\n" && halted.err.contains("halted at line 2"),
        "{halted:?}"
    );
    let skipped =
        Folder::with(&format!("{PIPE}    value: value.a\n    on_error: skip")).run(&["run"], input);
    assert_eq!((skipped.code, skipped.out.as_str()), (0, "1\n3\n"));

    let file = |value: &str| {
        format!("{PIPE}    value: {value}\nretry: {{attempts: 1}}\ndead_letters: {{file: dead}}")
    };
    let folder = Folder::with(&file("value.a"));
    assert_eq!(folder.run(&["run"], input).out, "1\n3\n");
    let listed = folder.run(&["dlq", "ls"], b"").out;
    assert!(
        listed.starts_with("-/0/2")
            && listed.contains("no field `a`")
            && !listed.contains("private"),
        "{listed}"
    );
    assert_eq!(folder.run(&["dlq", "replay", "--all"], b"").code, 1);
    std::fs::write(folder.0.path().join("p.yaml"), file("value.b")).unwrap();
    assert!(
        folder
            .run(&["dlq", "replay", "--all"], b"")
            .out
            .starts_with("\"private\"\n")
    );
    assert_eq!(folder.run(&["dlq", "replay", "--all"], b"").out, "");
}

#[test]
fn test_and_explain_need_no_broker() {
    let text = "name: p\nsource: {stream: in}\ndestinations:\n\
        - {stream: out, filter: value.n > 1, set: {tier: \"cache('tiers', cache('users', key).team)\"}}\n\
        tests:\n\
        - {name: enriched, input: {key: u, json: {n: 2}}, caches: {users: {u: {team: t}}, tiers: {t: gold}}, expect: {out: {json: {n: 2, tier: gold}}}}\n\
        - {name: filtered, input: {json: {n: 1}}}\n\
        - {name: tombstone, input: {key: u}, expect: {out: {key: u}}}\n\
        - {name: broken, input: {value: x}, fails: {out: invalid_json}}\n\
        - {name: wrong, input: {json: {n: 0}}, expect: {out: {}}}\n";
    let folder = Folder::with(text);
    let run = folder.run(&["test"], b"");
    assert!(
        run.code == 1 && run.out.contains("FAILED wrong") && run.out.contains("4 passed, 1 failed"),
        "{run:?}"
    );
    std::fs::write(folder.0.path().join("record"), "json: {n: 1}").unwrap();
    assert!(
        folder
            .run(&["explain", "-f", "record"], b"")
            .out
            .contains("filter: value.n > 1 => false")
    );
}

impl Folder {
    pub(crate) fn with(pipeline: &str) -> Self {
        let folder = tempfile::tempdir().unwrap();
        std::fs::write(folder.path().join("p.yaml"), pipeline).unwrap();
        Self(folder)
    }

    pub(crate) fn write(&self, name: &str, text: &str) {
        std::fs::write(self.0.path().join(name), text).unwrap();
    }

    pub(crate) fn run(&self, arguments: &[&str], input: &[u8]) -> Run {
        let stdin = self.0.path().join("stdin");
        std::fs::write(&stdin, input).unwrap();
        let mut command = Command::new(env!("CARGO_BIN_EXE_felix-pipeline"));
        command
            .args(arguments)
            .arg("p.yaml")
            .current_dir(self.0.path())
            .stdin(std::fs::File::open(stdin).unwrap());
        let output = command.output().unwrap();
        let text = |bytes| String::from_utf8(bytes).unwrap();
        Run {
            code: output.status.code().unwrap(),
            out: text(output.stdout),
            err: text(output.stderr),
        }
    }
}
