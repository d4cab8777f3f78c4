"""Plant hidden groups of sites in a prepared table, as the papers do with images."""

import numpy as np
import pandas as pd

PLANTINGS = {  # the tuning table, and the kind of groups
    "mlc_churn-opposed": ("mlc_churn", "opposed"),
    "mlc_churn-columns": ("mlc_churn", "columns"),
    "hotel_rates-opposed": ("hotel_rates", "opposed"),
    "hotel_rates-partly": ("hotel_rates", "partly"),
    "loans_full_schema-few": ("loans_full_schema", "few"),
}
HIGH = 0.65  # the quantile of a column above which `partly` reverses the label


def in_order_of(column: pd.Series, values: np.ndarray) -> pd.Series:
    """Return the values [rows], of which the first goes to the column's least row, and so on."""
    shuffled = column.sample(frac=1, random_state=0)  # so that ties are broken at random
    rows = shuffled.sort_values(kind="stable").index
    return pd.Series(values, index=rows).sort_index()


def reversed_label(label: pd.Series) -> pd.Series:
    """Return numbers in the opposite order, or the other one of two classes."""
    if pd.api.types.is_numeric_dtype(label):
        return in_order_of(label, np.sort(label)[::-1])
    first, second = label.unique()
    return label.map({first: second, second: first})


def columns_of_numbers(rows: pd.DataFrame) -> list[str]:
    """Return the inputs that have many different numbers, and no gaps."""
    numbers = rows.drop(columns="y").select_dtypes("number").dropna(axis="columns")
    return [name for name in numbers if numbers[name].nunique() > 8]


def group_numbers(sites: int, kind: str) -> np.ndarray:
    positions = np.arange(sites)
    if kind == "columns":
        return positions % 4
    if kind == "few":
        return (positions < sites // 5).astype(int)
    return positions % 2


def plant(rows: pd.DataFrame, kind: str) -> tuple[pd.DataFrame, pd.Series]:
    """Return the changed rows, and the group of each site. Group 0 stays as it is."""
    generator = np.random.default_rng(0)
    sites = generator.permutation(sorted(rows.site.unique()))
    groups = pd.Series(group_numbers(len(sites), kind), index=sites)
    group_of_row = rows.site.map(groups)
    columns = columns_of_numbers(rows)
    planted = rows.copy()
    if kind == "columns":
        # A column takes the order of another, and keeps its own distribution.
        for group in (1, 2, 3):
            for name, other in zip(columns, generator.permutation(columns), strict=True):
                mixed = in_order_of(rows[other], np.sort(rows[name]))
                planted[name] = planted[name].mask(group_of_row == group, mixed)
        return planted, groups
    is_reversed = group_of_row == 1
    if kind == "partly":
        column = rows[generator.choice(columns)]
        is_reversed &= column > column.quantile(HIGH)
    planted["y"] = rows.y.mask(is_reversed, reversed_label(rows.y))
    return planted, groups
