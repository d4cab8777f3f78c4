# Everything a checkout needs, given Python 3.11 or later, make and git.
#   make demo     8 peers in 2 hidden clusters find each other, live, on this machine
#   make test     the quick tests, in three minutes
#   make check    ruff, mypy, the reference
#   make first    a few stories, and real runs of the fleet's guide and of the tutorial
#   make rest     the other tests that CI runs: the long ones, and the remainder of system
#   make system   the whole-system tests, with short forms of slow, soak and studies
#   make slow     the slow tests           make soak    new stories, and long runs under faults
#   make studies  the tests that repeat measurements
#   make lowest   the wheel in a clean environment of the lowest versions that pyproject.toml allows:
#                 a federation, the laboratory, and the ONNX round trip
#   make newest   the same with the newest versions, on the newest Python: micromamba's, or
#                 NEWEST_PYTHON=/path/to/python3
#   make installs lowest and newest, side by side
#   make docker   the image and the tests in containers
#   make docker-short   two examples in containers, from no image to the results, and the demo in them
#   make kubernetes     a batch and an open federation on the cluster that kubectl reaches; LOAD or
#                 IMAGE says how it gets the image, as in docs/guides/kubernetes.md
#   make docs     the documentation as a site, in site/
#   make dist     wheel and source archive
#   make dev      only install what tests and checks need
#   make clean    forget what was built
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
# The pip that comes with Python 3.11 takes twice as long. Pip 26.3 prints setuptools' warnings.
FAST_PIP := 'pip>=25.3,<26.2'
RUNTIME := $(VENV)/.runtime
DEV := $(VENV)/.dev
# One thread a process: the tests start many processes, and threads that compete slow all of them.
export OMP_NUM_THREADS ?= 1
# Without bytecode, each of those processes would compile panmesh again.
unexport PYTHONDONTWRITEBYTECODE
# One worker runs a whole file: its tests share fixtures. WORKERS=0 runs all in one process.
WORKERS ?= 2
PARALLEL = --numprocesses $(WORKERS) --dist loadfile --no-loadscope-reorder
# The system tests that CI runs before its first verdict.
FIRST := tests/docs/test_fleet.py::test_the_guide_takes_a_fleet_from_its_first_device_to_a_rollback \
	tests/docs/test_tutorial.py::test_every_command_of_the_tutorial_runs \
	$(foreach seed,0 1 4 6 7 9 10001 10005,tests/stories/test_drawn.py::test_the_promises_hold[$(seed)])

.PHONY: demo dev test first rest system slow soak studies lowest newest installs check docker \
	docker-short kubernetes docs dist clean
.DEFAULT_GOAL := demo

demo: $(RUNTIME)
	@$(BIN)/simulate demo --out runs/demo

dev: $(DEV)

test: $(DEV)
	$(BIN)/python -m pytest $(PARALLEL) -m 'not (long or slow or docker or install)'

first: $(DEV)
	$(BIN)/python -m pytest $(PARALLEL) --warm-starts -m 'system' $(FIRST:%='%')

rest: $(DEV)
	$(BIN)/python -m pytest $(PARALLEL) --warm-starts -m '(long and not slow) or system' \
		$(FIRST:%=--deselect '%')

system: $(DEV)
	$(BIN)/python -m pytest $(PARALLEL) --warm-starts -m system

slow: $(DEV)
	$(BIN)/python -m pytest -m 'slow and not system and not soak and not study'

STORIES ?= 500
soak: $(DEV)
	$(BIN)/python -m tests.support.simulator --new $(STORIES)
	$(BIN)/python -m pytest -m soak

studies: $(DEV)
	$(BIN)/python -m pytest -m study

lowest newest: $(DEV)
	$(BIN)/python -m pytest tests/deploy/test_installs.py -m install -k $@

installs: $(DEV)
	$(BIN)/python -m pytest tests/deploy/test_installs.py -m install --numprocesses $(WORKERS) --dist loadgroup

check: $(DEV)
	$(BIN)/ruff check .
	$(BIN)/ruff format --check .
	$(BIN)/mypy
	$(BIN)/lint-imports
	$(BIN)/python docs/reference/generate.py --check

dist: $(DEV)
	rm -rf dist
	$(BIN)/python -m build --outdir dist .
	$(BIN)/python -m twine check --strict dist/*

docker: $(DEV)
	$(BIN)/python -m pytest -m docker --timeout 1800

docker-short: $(DEV)
	$(BIN)/python -m pytest tests/docker/test_compose.py tests/docker/test_projects.py -m docker \
		-k 'readme or demo or contained or dependency'

kubernetes: $(DEV)
	$(BIN)/python -m pytest --capture no --exitfirst tests/docker/on_kubernetes.py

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

$(RUNTIME): pyproject.toml constraints.txt | $(BIN)/python
	@echo "make: installing torch into $(VENV) (once; a few minutes)"
	@$(INSTALL) $(FAST_PIP)
	@$(INSTALL) $(if $(TORCH_INDEX),--index-url $(TORCH_INDEX)) torch
	@echo "make: installing panmesh into $(VENV)"
	@$(INSTALL) --editable .
	@touch $@

$(DEV): $(RUNTIME)
	@echo "make: installing what the tests and checks need into $(VENV)"
	@$(INSTALL) --editable '.[dev]'
	@touch $@
