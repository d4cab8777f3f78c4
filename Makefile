# Everything a checkout needs, given Python 3.11 or later, make and git.
#   make demo     8 peers in 2 hidden clusters find each other, live, on this machine
#   make test     the default tests        make check   ruff, mypy, the reference
#   make system   the whole-system tests
#   make slow     the long tests           make docker  the image and the tests in containers
#   make docs     the documentation as a site, in site/
#   make dist     wheel and source archive
#   make clean    forget what was built
#
# On Linux, PyPI's torch is the CUDA build, gigabytes of it. A CPU build comes from elsewhere:
#   make demo TORCH_INDEX=https://download.pytorch.org/whl/cpu

TORCH_INDEX ?=
PYTHON ?= $(shell command -v python3.11 || command -v python3 || command -v python)
VENV := .venv
BIN := $(VENV)/bin
PIP := $(BIN)/python -m pip --disable-pip-version-check --quiet
INSTALL := $(PIP) install --constraint constraints.txt
RUNTIME := $(VENV)/.runtime
DEV := $(VENV)/.dev
# One thread a process: the tests start many processes, and threads that compete slow all of them.
export OMP_NUM_THREADS ?= 1
# Without bytecode, each of those processes would compile panmesh again.
unexport PYTHONDONTWRITEBYTECODE
# One worker runs a whole file: its tests share fixtures. WORKERS=0 runs all in one process.
WORKERS ?= 2
PARALLEL := --numprocesses $(WORKERS) --dist loadfile

.PHONY: demo test system check slow docker docs dist clean
.DEFAULT_GOAL := demo

demo: $(RUNTIME)
	@$(BIN)/simulate demo --out runs/demo

test: $(DEV)
	$(BIN)/python -m pytest $(PARALLEL)

system: $(DEV)
	$(BIN)/python -m pytest $(PARALLEL) -m system --timeout 600

slow: $(DEV)
	$(BIN)/python -m pytest -m 'slow and not system' --timeout 1800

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

docs: $(DEV)
	$(BIN)/python docs/reference/generate.py
	$(BIN)/mkdocs build --quiet

clean:
	rm -rf $(VENV) build dist runs site *.egg-info .mypy_cache .pytest_cache .ruff_cache .hypothesis

$(BIN)/python:
	@test -n "$(PYTHON)" && "$(PYTHON)" -c 'import sys; sys.exit(sys.version_info < (3, 11))' \
		|| { echo "panmesh needs Python 3.11 or later: make PYTHON=/path/to/python3" >&2; exit 1; }
	@echo "make: creating $(VENV)"
	@"$(PYTHON)" -m venv $(VENV)

$(RUNTIME): pyproject.toml constraints.txt | $(BIN)/python
	@echo "make: installing torch into $(VENV) (once; a few minutes)"
	@$(INSTALL) $(if $(TORCH_INDEX),--index-url $(TORCH_INDEX)) torch
	@echo "make: installing panmesh into $(VENV)"
	@$(INSTALL) --editable .
	@touch $@

$(DEV): $(RUNTIME)
	@echo "make: installing what the tests and checks need into $(VENV)"
	@$(INSTALL) --editable '.[dev]'
	@touch $@
