# The documentation as a site: `make docs` builds it into site/. The pages load nothing from elsewhere.
# Material for MkDocs gets security fixes until May 2027. Its successor Zensical reads this file: nothing
# here is a hook or a plugin that Zensical lacks.
site_name: panmesh
site_description: Peers that find the peers worth learning with
docs_dir: docs
site_dir: site
strict: true
use_directory_urls: false # so that the pages also open from a disk

theme:
  name: material
  font: false
  features: [navigation.tabs, navigation.top, content.code.copy, toc.follow]
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
      primary: indigo
      toggle: { icon: material/weather-night, name: Dark }
    - media: "(prefers-color-scheme: dark)"
      scheme: slate
      primary: indigo
      toggle: { icon: material/weather-sunny, name: Light }
extra:
  generator: false
extra_css: [site.css]

exclude_docs: "*.py"
validation:
  nav: { omitted_files: warn, not_found: warn, absolute_links: warn }
  links: { not_found: warn, anchors: warn, absolute_links: warn, unrecognized_links: warn }

plugins:
  - search

markdown_extensions:
  - admonition
  - attr_list
  - pymdownx.highlight
  # Pages include the files of examples/, by their paths from the root of the checkout.
  - pymdownx.snippets: { check_paths: true }
  - pymdownx.superfences
  - toc:
      permalink: true
      # The anchors that a Git host makes of headings, so that links hold on both.
      slugify: !!python/object/apply:pymdownx.slugs.slugify { kwds: { case: lower } }

nav:
  - Home: README.md
  - Guides:
      - Tutorial: guides/tutorial.md
      - How it works: guides/how-it-works.md
      - One peer per site: guides/sites.md
      - Your PyTorch code: guides/own-code.md
      - Flower apps: guides/flower.md
      - Setting up a consortium: guides/consortium.md
      - A fleet of devices: guides/fleet.md
      - Large models and slow links: guides/large-models.md
      - What leaves a site: guides/what-leaves.md
      - Using the model: guides/using-the-model.md
      - A site's report: guides/site-report.md
      - Changing a federation: guides/changing.md
      - Behind a web proxy: guides/proxy.md
      - Running as a service: guides/service.md
      - Docker Compose: guides/compose.md
      - Kubernetes: guides/kubernetes.md
      - Deployment: guides/deployment.md
      - When something fails: guides/troubleshooting.md
      - Extending: guides/extending.md
  - Reference:
      - Glossary: reference/glossary.md
      - Data and models:
          - Data: reference/data/data.md
          - Table files: reference/data/tables.md
          - The check of the data: reference/data/checks.md
          - Long tails and far values: reference/data/adaptive.md
          - Training and test rows: reference/data/splits.md
          - Your module, step and measure: reference/data/own-code.md
          - Rules for Flower apps: reference/data/flower.md
          - Pretrained models: reference/data/pretrained.md
      - Running a federation:
          - Running peers: reference/running/peers.md
          - Linux, Windows and macOS: reference/running/systems.md
          - The verdict: reference/running/verdict.md
          - The network: reference/running/network.md
          - Sums only, and noise: reference/running/sums-only.md
          - Security: reference/running/security.md
          - Reliability: reference/running/reliability.md
          - The coordinator: reference/running/coordinator.md
          - Upgrades and releases: releasing.md
      - Methods:
          - auto: reference/methods/auto.md
          - Models from masked sums: reference/methods/sums.md
          - Groups of sites: reference/methods/groups.md
          - Algorithms: reference/methods/algorithms.md
          - kith: reference/methods/kith.md
          - Plans: reference/methods/plans.md
      - Experiments:
          - Studies and reports: reference/experiments/studies.md
          - Scenarios: reference/experiments/scenarios.md
          - Graphs and mixing: reference/experiments/graphs.md
          - Backends: reference/experiments/backends.md
          - Rules for your own algorithm: reference/experiments/algorithms.md
          - Attacks and defences: reference/experiments/attacks.md
          - Further measurements: reference/experiments/measurements.md
          - Speed, memory and scale: reference/experiments/performance.md
      - Options and keys:
          - peer: reference/peer.md
          - bootstrap: reference/bootstrap.md
          - simulate: reference/simulate.md
          - Keys of a plan: reference/plan.md
          - Keys of a scenario: reference/scenario.md
          - Python API: reference/api.md
  - Research:
      - The laboratory: research/laboratory.md
      - Studies of topologies: research/topologies.md
      - Your own algorithm: research/algorithms.md
      - Results: research/results.md
      - The papers, reproduced: research/papers.md
