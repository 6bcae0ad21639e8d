# Says where the tests keep their tools and builds, and where they find Felix's programs.
# shellcheck shell=bash

home=${HOME:-$(getent passwd "$(id -u)" | cut -d: -f6)}
cache=${XDG_CACHE_HOME:-$home/.cache}/felix
export LC_ALL=C.UTF-8 PYTHONDONTWRITEBYTECODE=1 PYTHONUNBUFFERED=1
export CARGO_TARGET_DIR=${CARGO_TARGET_DIR:-$cache/target}
export FELIX_TEST_DJANGO=$cache/django-tests
export FELIX_PROGRAMS=${FELIX_PROGRAMS:-$CARGO_TARGET_DIR/debug}
export FELIX_KAFKA_CLIENTS=$cache/kafka-clients FELIX_ZITADEL=$cache/identity/zitadel FELIX_APICURIO=$cache/apicurio-2.3.1
export FELIX_KEYV=$cache/keyv FELIX_AZURITE=$cache/azurite/node_modules/.bin/azurite-blob
export PATH=$cache/bin:$home/.cargo/bin:$PATH
PYTHONPATH=${PYTHONPATH:+$PYTHONPATH:}$(CDPATH='' cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
export PYTHONPATH
