# A federation of containers on one machine:
#   docker compose up --build --scale peer=8       (docker-compose 1.29 does as well)
#   docker compose stop                            stops it, as Ctrl-C does
#   docker compose start                           resumes it, with its keys and rounds
#   docker compose down                            removes the containers; the next up resumes
#   docker compose down --volumes                  ends it and forgets the state
# With your own module and data, from ./mine/net.py and ./mine/site-0.npz, site-1.npz and so on:
#   FOLDER=./mine PANMESH_MODEL=net:Net PANMESH_DATA='site-{index}.npz' docker compose up --scale peer=3
# With a Flower app. Either way, the folder's requirements.txt or pyproject.toml is installed:
#   FOLDER=./my-app PANMESH_FLOWER=. docker compose up --build --scale peer=8
# PLAN is any plan file; if it has an n, scale to that. TORCH_INDEX is where the build of the image
# takes torch from: the CPU build of PyTorch's own index; empty: wherever pip looks anyway. Each peer
# holds a folder of its own in the volume `states`. What lets the containers trust each other is made
# once, in volumes: the federation file, which all have, and the secret keys of root and bootstrap node,
# which no peer sees. More: docs/guides/containers.md.

x-contained: &contained
  image: panmesh
  # Only setup builds the image: builds of one tag would run side by side, and collide.
  pull_policy: never
  read_only: true
  tmpfs:
    - /tmp
  cap_drop:
    - ALL
  security_opt:
    - no-new-privileges:true
  stop_grace_period: 15s

# A plan that is not there must not become a folder. Current Compose makes one unless a bind has
# options; this one is the default, and docker-compose 1.29 does not know create_host_path.
x-plan: &plan
  type: bind
  source: ${PLAN:-./simulations/plans/demo.toml}
  target: /plan.toml
  read_only: true
  bind:
    propagation: rprivate

# The user's code and data. A mount cannot be optional, so the default is a folder without either.
x-folder: &folder
  <<: *plan
  source: ${FOLDER:-./simulations/plans}
  target: /own

x-own: &own
  <<: *contained
  environment:
    PLAN:
    FOLDER:
    REQUIREMENTS:
    METRIC:
    DIRECTION:
    # The requirements of FOLDER that the build has not seen.
    PYTHONPATH: /packages/environment/site
    # Compose passes on only what is named, so here is every setting. setup refuses those that the
    # commands below overrule.
    PANMESH_ADVERTISE:
    PANMESH_BOOTSTRAP:
    PANMESH_BOOTSTRAP_ADVERTISE:
    PANMESH_BOOTSTRAP_EXIT_WHEN_DONE:
    PANMESH_BOOTSTRAP_FEDERATION:
    PANMESH_BOOTSTRAP_IMPORTS:
    PANMESH_BOOTSTRAP_INSECURE:
    PANMESH_BOOTSTRAP_KEY:
    PANMESH_BOOTSTRAP_LISTEN:
    PANMESH_BOOTSTRAP_LOG:
    PANMESH_BOOTSTRAP_OBSERVABLE:
    PANMESH_BOOTSTRAP_PLAN:
    PANMESH_BOOTSTRAP_RECLAIM_AFTER:
    PANMESH_BOOTSTRAP_RELAY_LIMIT:
    PANMESH_BOOTSTRAP_STATE:
    PANMESH_BOOTSTRAP_WEB:
    PANMESH_BOOTSTRAP_WEB_TOKEN_FILE:
    PANMESH_CACHE:
    PANMESH_CONFIG:
    PANMESH_DAILY_BYTES:
    PANMESH_DATA:
    PANMESH_DATASETS:
    PANMESH_DEALT:
    PANMESH_DEVICE:
    PANMESH_EPSILON:
    PANMESH_EVALUATE:
    PANMESH_FEDERATION:
    PANMESH_FLOWER:
    PANMESH_IMPORTS:
    PANMESH_INDEX:
    PANMESH_INSECURE:
    PANMESH_LISTEN:
    PANMESH_LOG:
    PANMESH_MEMBERS:
    PANMESH_METRICS:
    PANMESH_MODEL:
    PANMESH_MQTT:
    PANMESH_MQTT_CA:
    PANMESH_MQTT_PASSWORD:
    PANMESH_MQTT_PASSWORD_FILE:
    PANMESH_NAME:
    PANMESH_NODE_CONFIG:
    PANMESH_OBSERVABLE:
    PANMESH_PEER:
    PANMESH_PLAN:
    # How far all peers are, the bootstrap node tells.
    PANMESH_QUIET: ${PANMESH_QUIET:-true}
    PANMESH_RELAY:
    PANMESH_RELAY_LIMIT:
    PANMESH_REPLICAS:
    PANMESH_RUN_CONFIG:
    PANMESH_SECRET:
    PANMESH_SECRET_FILE:
    PANMESH_SHARE:
    PANMESH_STATE:
    PANMESH_STAY:
    PANMESH_SUPERVISED:
    PANMESH_TASK:
    PANMESH_THREADS:
    PANMESH_TICKET:
    PANMESH_TICKET_FILE:
    PANMESH_TRACK:
    PANMESH_TRAIN:

services:
  # Before anything else starts: can the plan be run, with this code and these data? Then the keys, once.
  setup:
    <<: *own
    build:
      context: .
      # BUILD_NETWORK=host where only the host reaches the package index. Some builders refuse it.
      network: ${BUILD_NETWORK:-default}
      args:
        TORCH_INDEX: ${TORCH_INDEX-https://download.pytorch.org/whl/cpu}
        # docker-compose 1.29 would overrule the defaults of the Dockerfile by empty values.
        PYTHON_IMAGE: ${PYTHON_IMAGE:-python:3.11-slim-bookworm}
        EXTRAS: ${EXTRAS-dp,prometheus,web}
        FOLDER:
        REQUIREMENTS:
        PANMESH_FLOWER:
    network_mode: ${BUILD_NETWORK:-}
    entrypoint: ["sh", "-euc"]
    command:
      - |
        rm -f /federation/count
        # What a failed trial has saved must not fail the next one.
        [ -e /state/begun ] || find /project -mindepth 1 -delete
        python -I -m bootstrap.cli.packages into-volume
        sh /opt/panmesh/enter.sh python -P -m bootstrap.cli.compose check
        if [ -e /node/registry.json ] && [ ! -e /state/begun ] && [ ! -e /states/0 ]; then
          echo "error: the peers' keys and rounds are gone, and the node would wait for them" >&2
          echo "hint: begin anew after docker compose down --volumes" >&2
          exit 2
        fi
        touch /state/begun
        PANMESH_CONFIG= peer federation new /federation/federation.toml --keys /authority --if-missing
    mem_limit: ${MEMORY_LIMIT:-768m}
    volumes:
      - *plan
      - *folder
      - /project
      - packages:/packages
      - federation:/federation
      - authority:/authority
      - node:/node:ro
      - states:/states:ro
      - /state

  bootstrap:
    <<: *own
    depends_on:
      setup:
        condition: service_completed_successfully
    entrypoint: ["sh", "/opt/panmesh/enter.sh", "python", "-P", "-m", "bootstrap.cli.compose", "serve"]
    command:
      - --plan=/tmp/plan.toml
      - --listen=0.0.0.0:7700
      - --state=/state
      - --federation=/federation/federation.toml
      - --key=/authority/bootstrap.pem
      - --exit-when-done
    mem_limit: ${MEMORY_LIMIT:-512m}
    # What was killed goes on from its state. A person's mistake ends with an error, too, and stays one
    # however often it is tried: hence not for ever.
    restart: on-failure:3
    # A process that has ended takes its container along, so only a frozen one is left to find.
    healthcheck: &health
      test: ["CMD", "sh", "/opt/panmesh/probe.sh"]
      interval: 30s
      timeout: 30s
      retries: 2
      # Many peers that start at once share the cores. The first success ends this period.
      start_period: 5m
    volumes:
      - *plan
      - *folder
      - /project
      - packages:/packages:ro
      - federation:/federation:ro
      - authority:/authority:ro
      - node:/state
      - node:/node:ro

  peer:
    <<: *own
    depends_on:
      setup:
        condition: service_completed_successfully
      bootstrap:
        condition: service_started
    entrypoint: ["sh", "/opt/panmesh/enter.sh", "sh", "/opt/panmesh/hold-state.sh", "peer"]
    # Others dial the container's own address on the network of the project, hence advertise auto.
    command:
      - --bootstrap=bootstrap:7700
      - --listen=0.0.0.0:7701
      - --advertise=auto
      - --federation=/federation/federation.toml
    mem_limit: ${MEMORY_LIMIT:-768m}
    restart: on-failure:3
    healthcheck: *health
    volumes:
      - *folder
      - /project
      - packages:/packages:ro
      - federation:/federation:ro
      - states:/states
      - /state

  # This starts when all peers run. It tells their number to the node, or says that the plan has another.
  count:
    <<: *own
    depends_on:
      setup:
        condition: service_completed_successfully
      peer:
        condition: service_started
    entrypoint: ["sh", "/opt/panmesh/enter.sh", "python", "-P", "-m", "bootstrap.cli.compose", "count"]
    mem_limit: ${MEMORY_LIMIT:-768m}
    volumes:
      - *plan
      - *folder
      - /project
      - packages:/packages:ro
      - federation:/federation
      - node:/node:ro

  # docker compose --profile web up --build --scale peer=8: the federation as a page at
  # http://localhost:7780, or at PAGE_PORT. It is published on this machine's loopback alone, hence no token.
  page:
    <<: *contained
    profiles: ["web"]
    depends_on:
      setup:
        condition: service_completed_successfully
      bootstrap:
        condition: service_started
    command:
      - watch
      - --bootstrap=bootstrap:7700
      - --federation=/federation/federation.toml
      - --web=0.0.0.0:7780
      - --web-open
    mem_limit: 512m
    restart: on-failure:3
    ports:
      - "127.0.0.1:${PAGE_PORT:-7780}:7780"
    volumes:
      - federation:/federation:ro

  # docker compose --profile mqtt up broker: where peers with --mqtt=mqtt://broker/NAME can meet. Within
  # the network of the project it asks nobody for a password; peers sign what they say there.
  broker:
    image: eclipse-mosquitto:2
    profiles: ["mqtt"]
    command: ["mosquitto", "-c", "/mosquitto-no-auth.conf"]
    read_only: true
    cap_drop:
      - ALL
    security_opt:
      - no-new-privileges:true
    user: "1883:1883"
    mem_limit: 128m

volumes:
  federation:
  authority:
  node:
  packages:
  states:
