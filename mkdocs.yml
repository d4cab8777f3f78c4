# The documentation as a site: `make docs` builds it into site/. The pages load nothing from elsewhere.
# Material for MkDocs gets security fixes until May 2027. Its successor Zensical reads this file: nothing
# here is a hook or a plugin that Zensical lacks.
site_name: panmesh
site_description: Peers that find the peers worth learning with
docs_dir: docs
site_dir: site
strict: true

theme:
  name: material
  font: false
  features: [navigation.tabs, navigation.top, navigation.footer, content.code.copy, toc.follow]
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
  # Under this name, it keeps the plugin `offline` from loading such a script from another host.
  polyfills: [iframe-worker.js]
extra_css: [site.css]

exclude_docs: "*.py"
validation:
  nav: { omitted_files: warn, not_found: warn, absolute_links: warn }
  links: { not_found: warn, anchors: warn, absolute_links: warn, unrecognized_links: warn }

plugins:
  - search
  - offline # puts the index into a script, since a page on a disk may fetch nothing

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
  - Start:
      - Home: README.md
      - guides/tutorial.md
      - guides/how-it-works.md
      - guides/glossary.md
  - Your code:
      - guides/own-code.md
      - guides/flower.md
      - guides/using-the-model.md
      - guides/verdict.md
  - Devices:
      - guides/fleet.md
      - guides/changing.md
      - guides/containers.md
      - guides/large-models.md
      - guides/what-leaves.md
      - guides/troubleshooting.md
      - guides/upgrading.md
  - Tables:
      - guides/sites.md
      - guides/consortium.md
      - guides/tables.md
  - Experiments:
      - research/laboratory.md
      - research/topologies.md
      - research/algorithms.md
      - research/results.md
  - Reference:
      - Commands and keys:
          - reference/peer.md
          - reference/bootstrap.md
          - reference/simulate.md
          - reference/api.md
          - reference/plan.md
          - reference/scenario.md
          - reference/formats.md
          - reference/limits.md
          - reference/exit-codes.md
      - Code and data:
          - reference/own-code.md
          - reference/flower.md
          - reference/data.md
          - reference/models.md
      - Devices:
          - reference/running.md
          - reference/status.md
          - reference/security.md
          - reference/performance.md
      - Methods and experiments:
          - reference/methods.md
          - reference/experiments.md
          - reference/extending.md
          - reference/measurements.md
