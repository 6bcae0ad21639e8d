//! Tests the operations on jobs.

use felix_client::{JobAddress, JobState, Start};
use felix_wire::error::{Code, Failure};
use felix_wire::extension::requests::{Ask, JobListed, JobStatus, List, Reply};

use super::fake::FakeBroker;

#[tokio::test]
async fn the_plan_of_a_seek_is_unsupported_on_an_older_broker() {
    let broker = FakeBroker::start();
    let (client, conn, _pipe) = broker.calling(broker.builder()).await;
    let serve = async {
        let mut line = conn.line().await;
        let (id, _) = line.call().await;
        let unknown = Failure::new(Code::FeatureNotEnabled, "").with_reason("unknown_kind");
        line.refuse(id, unknown).await;
        line
    };
    let group = client.group("orders", "billing").unwrap();
    let (plan, _line) = tokio::join!(group.plan_seek(0, Start::Offset(1)), serve);
    assert_eq!(plan.unwrap_err().code(), "unsupported");
}

#[tokio::test]
async fn a_page_of_jobs_spans_the_brokers_pages_and_the_shards() {
    let broker = FakeBroker::start();
    let (client, conn, _pipe) = broker.calling(broker.builder()).await;
    let serve = async {
        let mut line = conn.line().await;
        for (shard, after, offset, more) in [
            (1, Some(4), 5, true),
            (1, Some(5), 9, false),
            (2, None, 0, true),
        ] {
            let (id, Ask::JobList(list)) = line.call().await else {
                panic!("not a listing");
            };
            assert_eq!((list.shard, list.after), (shard, after));
            let job = JobStatus {
                offset,
                state: list.state,
                attempts: 1,
                at_ms: None,
                worker: None,
                error: None,
                receipt: None,
            };
            let jobs = List::build([job]).unwrap();
            line.reply(
                id,
                Reply::JobList(JobListed {
                    shards: 3,
                    jobs,
                    more,
                }),
            )
            .await;
        }
        line
    };
    let group = client.group("orders", "billing").unwrap();
    let listing = group.jobs(JobState::Running, "1/4".parse().ok(), 2);
    let (page, _line) = tokio::join!(listing, serve);
    let page = page.unwrap();
    let listed: Vec<_> = page.jobs.iter().map(|it| it.address.to_string()).collect();
    assert_eq!(listed, ["1/5", "1/9"]);
    assert_eq!(
        page.next,
        Some(JobAddress {
            shard: 1,
            offset: 9
        })
    );
}
