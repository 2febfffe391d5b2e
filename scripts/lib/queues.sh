# Installs the job queues of scripts/lib/queues in target/tools. Requires Python 3, Node.js and npm.
# shellcheck shell=bash

# shellcheck source=scripts/lib/build.sh
. "$(dirname "${BASH_SOURCE[0]}")/build.sh"

# with_queues SCRIPT [ARGUMENT...]: replaces the shell with a Python script that can start them.
with_queues() {
    local python
    # Celery's Redis transport imports packaging without declaring it.
    python=$(python_with queues celery==5.7.0 redis==8.2.1 rq==3.1.0 packaging==26.4)/python
    NODE_PATH=$(node_with bullmq bullmq@6.9.14 ioredis@6.2.0)
    export NODE_PATH
    exec "$python" "$@"
}
