"""Importing this spares scikit-learn a slow question whose answer is known.

At every fit and prediction, it has narwhals compare each array with a dozen kinds of data frame.
On the tests' small tables that takes as long as the fit.
"""

from contextlib import suppress

import numpy as np


def _false_for_arrays(question):
    return lambda value: type(value) is not np.ndarray and question(value)


with suppress(ImportError, AttributeError):  # earlier releases of scikit-learn do not ask
    from narwhals.stable.v2 import dependencies

    dependencies.is_into_dataframe = _false_for_arrays(dependencies.is_into_dataframe)
    dependencies.is_into_series = _false_for_arrays(dependencies.is_into_series)
