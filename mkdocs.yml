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
  - mkdocstrings:
      handlers:
        python:
          paths: [.]
          options:
            heading_level: 3
            show_root_heading: true
            show_root_full_path: false
            show_source: false
            show_bases: false
            show_signature_annotations: true
            separate_signature: true
            merge_init_into_class: true
            members_order: source

markdown_extensions:
  - admonition
  - attr_list
  - pymdownx.highlight
  - pymdownx.superfences
  - toc:
      permalink: true
      # The anchors that a Git host makes of headings, so that links hold on both.
      slugify: !!python/object/apply:pymdownx.slugs.slugify { kwds: { case: lower } }

nav:
  - Home: README.md
  - Tutorial: guides/tutorial.md
  - One peer per site: guides/sites.md
  - auto: reference/methods/auto.md
  - Models from masked sums: reference/methods/sums.md
  - The verdict: reference/running/verdict.md
  - Algorithms: reference/methods/algorithms.md
  - kith: reference/methods/kith.md
  - Researcher:
      - The laboratory: research/laboratory.md
      - Plans: reference/methods/plans.md
      - Results: research/results.md
      - Reports: research/reports.md
      - Extending: guides/extending.md
      - Attacks and defences: research/attacks.md
      - Scale: research/scale.md
      - Performance: research/performance.md
      - Upgrades and releases: releasing.md
  - Device engineer:
      - Running peers: reference/running/peers.md
      - Models: reference/data/models.md
      - Pretrained models: reference/data/pretrained.md
      - Data: reference/data/data.md
      - Table files: reference/data/tables.md
      - The check of the data: reference/data/checks.md
      - Training and test rows: reference/data/splits.md
      - Tasks: reference/data/tasks.md
      - Deployment: guides/deployment.md
      - What leaves a site: guides/what-leaves.md
      - Sums only, and noise: reference/running/sums-only.md
      - Security: reference/running/security.md
      - The coordinator: reference/running/coordinator.md
      - Reliability: reference/running/reliability.md
  - Topology experimenter:
      - Scenarios: research/scenarios.md
      - The network: reference/running/network.md
  - Reference:
      - Keys of a plan: reference/plan.md
      - Keys of a scenario: reference/scenario.md
      - peer: reference/peer.md
      - bootstrap: reference/bootstrap.md
      - simulate: reference/simulate.md
      - Python API: reference/api.md
