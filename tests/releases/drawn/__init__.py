"""Drawn programs, such as users write, which run under the last release and the checkout.

    choices.py      what a seed draws
    writing.py      the text of a program with these choices; `code_texts.py` and `app_texts.py`
                    have its parts, and it prints what it sees by `observe.py`
    running.py      runs a program under two releases, by `server.py`
    comparing.py    the differences between what the two runs saw
    corrections.py  the differences that are intended
    cases.py        programs that a release once broke

`python -m tests.releases.drawn --help` describes the command.

A new exception, another type, a `None`, other files or a clearly worse score is a break, unless
`corrections.py` names it. CI runs eight seeds, a program for each kind of code that needs the
federation, and `cases.py`. Keep a seed that finds a break as such a case.
"""
