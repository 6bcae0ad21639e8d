"""Runs a script of felixctl's commands, and describes the exit status and the JSON of each as lines."""

import json
import shlex
from collections.abc import Iterator

from rig import processes

# The commands run in order. Each area ends with commands that fail.
ON_ONE_BROKER = """
version
whoami
context ls
context show
token show
context use missing

tenant ls
tenant info dev
namespace create shop --display-name Shop
namespace info shop
namespace ls
namespace template set rooms --prefix room- --stream edits --cache cursors
namespace template ls
namespace template show rooms
namespace template open rooms one
namespace template rm rooms --yes
namespace rm shop --yes
namespace info missing

stream create sales --shards 2 --retention-age 1d --retention-size 1GiB
stream create jobs
stream set sales --retention-age 2d
pub sales first --key ada --header kind=new
pub jobs work --count 3
pub jobs later --in 1h
read sales
sub jobs --from earliest --count 1
stream info sales
stream ls
shard ls
shard ls --local
shard info jobs
shard moves
stream create sales --shards 3
stream create not/a/name
stream info missing
stream rm sales
pub missing value
stream ls --token not-a-token

commit sales order-1 paid --put status=paid
state get sales order-1 status
state ls sales order-1
commit jobs order-1 paid --expected-offset 999
state get sales order-1 missing

group create jobs mailer --at earliest
group policy jobs mailer --attempts 1 --backoff 1s
group settings jobs mailer --max-running 5
group poll jobs mailer --max 2 --wait 30s --visibility 1h
group ack jobs mailer 0
group extend jobs mailer 1 --visibility 1h
group nack jobs mailer 1
group describe jobs mailer
group ls jobs
group seek jobs mailer --to earliest
group delete jobs mailer --yes
group describe jobs missing
schedule add jobs nightly report --cron '0 3 29 2 *'
schedule ls jobs
schedule cancel jobs nightly
schedule add jobs nightly report --cron never
transaction ls

cache create people
cache put people ada engineer --ttl 1h
cache get people ada
cache ls-keys people --values
cache watch people --retained --count 1
cache info people
cache ls
counter add people views 2
counter get people views
counter ls people
counter rm people views --yes
cache put people ada again --if-absent
cache rm people ada
cache get people grace
cache get missing ada

rbac actions
rbac policy add role:clerk stream:dev/default/sales stream.publish
rbac policy ls --subject role:clerk
service-account create robot --role role:clerk
service-account show robot
service-account ls
service-account disable robot --yes
service-account enable robot
rbac grouping ls --role role:clerk
service-account rm robot --yes
rbac policy rm role:clerk stream:dev/default/sales stream.publish --yes
idp ls
keys ls
keys stage
quota set --of-namespace default --subscriptions 77
quota ls
quota rm --of-namespace default --yes
audit verify
rbac policy add role:clerk stream:dev/default/sales no.such.action
service-account show missing

stream purge jobs --yes
stream rm jobs --yes
cache rm people --yes
"""

ON_THREE_BROKERS = """
stream create sales --replication 3
pub sales first
doctor --wait
broker ls
broker info dev-2
broker can-stop dev-2 --accept-downtime --wait
broker info missing
shard ls sales
shard info sales
shard pause
shard moves
shard rebalance --dry-run
shard move missing --to dev-2
shard cancel sales
cluster finalize --dry-run
"""

# An intended break: these did not ask before they repeated jobs, and released versions have no `--yes` for them.
ASK_SINCE_RELEASE = {"group seek jobs mailer --to earliest"}


def felixctl_output() -> Iterator[str]:
    yield from run_script(1, ON_ONE_BROKER)
    yield from run_script(3, ON_THREE_BROKERS)


def run_script(brokers: int, script: str) -> Iterator[str]:
    """Starts `felixctl dev` with flags that released versions have, too."""
    with processes.scratch() as directory, processes.Home(directory) as home:
        ready = directory / "ready.json"
        flags = ["--data-dir", directory / "data", "--port-base", 0, "--nodes", brokers, "--ready-file", ready]
        dev = home.spawn("dev", ["felixctl", "dev", *flags])
        home.cleanup.callback(processes.stop, dev)
        home.started("dev", dev, ready.exists)
        for command in filter(None, script.splitlines()):
            done = home.attempt(*shlex.split(command), "--json", timeout="60s")
            if command in ASK_SINCE_RELEASE and "--yes" in done.stderr:
                done = home.attempt(*shlex.split(command), "--json", "--yes", timeout="60s")
            at = f"[{brokers}] {command}:"
            yield f"{at} exits with {done.returncode}"
            # Warnings depend on the machine, so standard error counts only for a failure.
            for value in json_values(done.stderr if done.returncode else done.stdout):
                yield from shape(f"{at} $", value)


def json_values(text: str) -> list[object]:
    """One document, or one on each line. Standard error may have other lines, and warnings before the error."""
    try:
        return [json.loads(text)]
    except json.JSONDecodeError:
        values = [json.loads(line) for line in text.splitlines() if line.startswith("{")]
        return [value for value in values if "warning" not in value]


def shape(at: str, value: object) -> Iterator[str]:
    """Names every field with its type. Of the values, only an error's code is a promise."""
    yield at
    match value:
        case dict():
            for name, field in value.items():
                yield from shape(f"{at}.{name}", field)
        case list():
            for element in value:
                yield from shape(f"{at}[]", element)
        case bool():
            yield f"{at} is boolean"
        case int() | float():
            yield f"{at} is number"
        case str():
            yield f"{at} is {value!r}" if at.endswith(".code") else f"{at} is string"
