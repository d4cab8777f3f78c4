# Everything a checkout needs, given Python 3.11 or later, make and git.
#   make demo     8 peers in 2 hidden clusters find each other, live, on this machine
#   make check    ruff, mypy for each system, the order of imports, the reference
#   make docs     the documentation as a site, in site/
#   make dist     wheel and source archive
#   make dev      only install what tests and checks need
#   make clean    forget what was built
#
# The three tiers of tests:
#   make test     the quick ones, in three minutes
#   make ci       the others that every commit must pass; one downloads a pretrained model
#   make release  the rest, and 500 new stories; it takes hours, and needs a Docker engine. It
#                 begins with make windows
#
# Tests that need more than the checkout:
#   make docker   examples and the demo in containers, from no image to the results
#   make installs the wheel in two clean environments, with the lowest and the highest versions that
#                 pyproject.toml allowed on the day of lock.txt
#   make newest   the wheel with today's newest versions, on the newest Python: micromamba's, or
#                 NEWEST_PYTHON=/path/to/python3
#   make windows  the README, a mixed fleet and some quick tests, with Windows' Python under Wine;
#                 it needs Debian 12 and micromamba, and installs into .venv/wine
#   make kubernetes     a batch and an open federation on the cluster that kubectl reaches; LOAD or
#                 IMAGE says how it gets the image, as in docs/guides/containers.md
#
# Files to commit after a change:
#   make record   the seconds of new tests, which sort them into the tiers
#   make lock     lock.txt, with the versions in .venv
#
# On Linux, PyPI's torch is the CUDA build, gigabytes of it. A CPU build comes from elsewhere:
#   make demo TORCH_INDEX=https://download.pytorch.org/whl/cpu
#   make installs UV_TORCH_BACKEND=cpu

TORCH_INDEX ?=
PYTHON ?= $(shell command -v python3.11 || command -v python3 || command -v python)
VENV := .venv
BIN := $(VENV)/bin
PIP := $(BIN)/python -m pip --disable-pip-version-check --quiet
INSTALL := $(PIP) install --constraint constraints.txt
# TORCH_INDEX has few versions of torch's dependencies, so the lock applies only after torch.
LOCKED := --constraint lock.txt --build-constraint lock.txt
# The pip that comes with Python 3.11 takes twice as long. Pip 26.3 prints setuptools' warnings.
FAST_PIP := 'pip>=25.3,<26.2'
RUNTIME := $(VENV)/.runtime
DEV := $(VENV)/.dev
WINE := $(VENV)/wine
# One thread a process: the tests start many processes, and threads that compete slow all of them.
export OMP_NUM_THREADS ?= 1
# Without bytecode, each of those processes would compile panmesh again.
unexport PYTHONDONTWRITEBYTECODE
# One worker runs a whole file: its tests share fixtures. WORKERS=0 runs all in one process.
WORKERS ?= 2
PARALLEL = --numprocesses $(WORKERS) --dist loadfile --no-loadscope-reorder
PYTEST := $(BIN)/python -m pytest
NO_NEEDS := not docker and not install
LOCKED_ON = $(shell sed -n 's/^. Locked on //p' lock.txt)

.PHONY: demo check docs dist dev clean test ci release docker installs newest kubernetes windows record lock
.DEFAULT_GOAL := demo

demo: $(RUNTIME)
	@$(BIN)/simulate demo --out runs/demo

dev: $(DEV)

test: $(DEV)
	$(PYTEST) $(PARALLEL) -m 'quick and $(NO_NEEDS)'

ci: $(DEV)
	$(PYTEST) $(PARALLEL) --warm-starts -m 'ci and $(NO_NEEDS)'

STORIES ?= 500
release: $(DEV) windows
	$(PYTEST) -m 'release'
	$(BIN)/python -m tests.support.simulator --new $(STORIES)

docker: $(DEV)
	$(PYTEST) tests/docker -m 'docker and not release'

# The manual's commands run once here, with the lowest versions. `newest` runs them with the others.
installs: $(DEV)
	UV_EXCLUDE_NEWER=$(LOCKED_ON)T00:00:00Z $(PYTEST) tests/deploy/test_installs.py -m install \
		-k 'not (newest and as_written)' --numprocesses $(WORKERS) --dist loadgroup

newest: $(DEV)
	$(PYTEST) tests/deploy/test_installs.py -m install -k newest

kubernetes: $(DEV)
	$(PYTEST) --capture no --exitfirst tests/docker/on_kubernetes.py

$(WINE)/wine: .ci/wine
	.ci/wine $(WINE)

windows: $(DEV) $(WINE)/wine
	$(PYTEST) -m release -vv --durations 0 tests/windows/under_wine.py

# Pytest ends with 5 if no test is left to record.
record: $(DEV)
	$(PYTEST) --warm-starts -m 'not release' --unrecorded=only \
		--record-durations=tests/support/tiers/durations.json || test $$? = 5

lock: $(DEV)
	.ci/lock

check: $(DEV)
	$(BIN)/ruff check .
	$(BIN)/ruff format --check .
	$(BIN)/mypy
	$(BIN)/mypy --platform win32 --cache-dir .mypy_cache/win32
	$(BIN)/mypy --platform darwin --cache-dir .mypy_cache/darwin
	$(BIN)/lint-imports
	$(BIN)/python docs/reference/generate.py --check

dist: $(DEV)
	rm -rf dist
	$(BIN)/python -m build --dependency-constraints-txt lock.txt --outdir dist .
	$(BIN)/python -m twine check --strict dist/*

docs: $(DEV)
	$(BIN)/python docs/reference/generate.py
	$(BIN)/mkdocs build

clean:
	rm -rf $(VENV) build dist runs site *.egg-info .mypy_cache .pytest_cache .ruff_cache .hypothesis

$(BIN)/python:
	@test -n "$(PYTHON)" && "$(PYTHON)" -c 'import sys; sys.exit(sys.version_info < (3, 11))' \
		|| { echo "panmesh needs Python 3.11 or later: make PYTHON=/path/to/python3" >&2; exit 1; }
	@echo "make: creating $(VENV)"
	@"$(PYTHON)" -m venv $(VENV)

$(RUNTIME): pyproject.toml constraints.txt lock.txt | $(BIN)/python
	@echo "make: installing torch into $(VENV) (once; a few minutes)"
	@$(INSTALL) $(FAST_PIP)
	@$(INSTALL) $(if $(TORCH_INDEX),--index-url $(TORCH_INDEX)) torch
	@echo "make: installing panmesh into $(VENV)"
	@$(INSTALL) $(LOCKED) --editable .
	@touch $@

$(DEV): $(RUNTIME)
	@echo "make: installing what the tests and checks need into $(VENV)"
	@$(INSTALL) $(LOCKED) --editable '.[dev]'
	@touch $@
