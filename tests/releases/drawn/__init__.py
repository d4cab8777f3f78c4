"""Drawn programs, such as users write, which run under two releases.

    choices.py      what a seed draws
    writing.py      the text of a program with these choices; `code_texts.py` and `app_texts.py`
                    have its parts, and it prints what it sees by `observe.py`
    running.py      runs a program under two releases, by `server.py`
    comparing.py    the differences between what the two runs saw
    corrections.py  the differences that a release has made on purpose
    cases.py        programs that a release has broken

`python -m tests.releases.drawn --help` describes the command.

A new exception, another type, a `None`, other files or a clearly worse score is a break, unless
`corrections.py` names it. CI runs eight seeds, a program for each kind of code that needs the
federation, and `cases.py`. Keep a seed that finds a break as such a case, and name its `release`.
It is a strict `xfail` while it has a `fault`.
"""
