"""Drawn programs, such as users write, which run under two releases.

    choices.py      what a seed draws
    writing.py      the text of a program with these choices; `code_texts.py` and `app_texts.py`
                    have its parts, and it prints what it sees by `observe.py`
    running.py      runs a program under two releases, by `server.py`
    comparing.py    the differences between what the two runs saw
    corrections.py  the differences that a release has made on purpose
    cases.py        programs that a release has broken

`python -m tests.releases.drawn --help` describes the command.
"""
