"""The promise: under fedavg an app ends with Flower's weights, or is told what differs."""

import random
from pathlib import Path

import numpy as np
import pytest

from peer.base.flower_app import FlowerApp
from peer.base.logs import collected_warnings
from peer.base.sources import Sources
from peer.errors import UserError
from peer.learning.flower.build import OpenApp
from peer.learning.flower.planning import app_changes
from peer.learning.learner import after_mean, app_in, local_state, restore, tensors_of
from peer.matching.base import Choice
from peer.metrics.app_text import UNLIKE_FLOWER
from peer.plan import Plan
from peer.rounds.local_work import LocalWork
from peer.rounds.program import Mix
from simulations.running.maker import ComputeOptions, PopulationMaker
from simulations.running.run import changed
from tests.flower.apps import MEAN, by_flower, calls, learner_of, write_app

pytestmark = pytest.mark.ci
START = """
def start(strategy, grid, arrays, rounds, lr=0.5):
    config = ConfigRecord({"lr": lr})
    save = lambda t, arrays: np.savez("central.npz", *arrays.to_numpy_ndarrays())
    return strategy.start(grid, arrays, rounds, train_config=config, evaluate_fn=save)

def loop(grid, combine, rounds=4, config=lambda t, replies: {}):
    arrays, replies = initial(), []
    for t in range(1, rounds + 1):
        values = ConfigRecord({"lr": 0.5 / t, "server-round": t, **config(t, replies)})
        content = RecordDict({"arrays": record(arrays), "config": values})
        sent = [Message(content, node, "train") for node in grid.get_node_ids()]
        replies = [own.content for own in grid.send_and_receive(sent)]
        stacks = zip(*(own["arrays"].to_numpy_ndarrays() for own in replies))
        arrays = [combine(old, np.array(new)) for old, new in zip(arrays, stacks)]
    np.savez("central.npz", *arrays)

mean = lambda old, new: new.mean(0)

class Slowing("""
OPTIMISERS = [
    "FedAvgM(server_learning_rate=0.7, server_momentum=0.6",
    "FedAdam(eta=0.05, tau=0.01",
    "FedYogi(eta=0.05",
    "FedAdagrad(eta=0.05, tau=0.01",
]
ROBUST = ["FedMedian(", "FedTrimmedAvg(beta=0.2"]


def message_app(folder, main, edits=None):
    return write_app(folder, edits={"\nclass Slowing(": START, **(edits or {})}, main=main)


def legacy_app(folder, strategy, more=""):
    imports = "from flwr.server.strategy import *\nfrom flwr.common import *\n" + more
    given = f"{strategy}{'' if strategy.endswith('(') else ','}"
    given += " initial_parameters=ndarrays_to_parameters(initial()),"
    edits = {
        "from flwr.server.strategy import FedAvg\n": imports + "\n",
        "strategy = FedAvg(": f"strategy = {given}",
    }
    return write_app(folder, "numpy-client", edits=edits)


def simulated(app, method="fedavg", n=5, **keys):
    """Return peer 0's last arrays, the kinds of its marks, and the warnings of a simulation."""
    with collected_warnings() as notes:
        named = FlowerApp.of(app)
        plan = Plan(n=n, method=method, **keys)
        plan = changed(plan, app_changes(named, {"n": n, **keys}, method=None))
        population = PopulationMaker(ComputeOptions(sources=Sources(flower=named))).make(plan)
        *_, rows = population.run()
    marks = [name for name in rows[0]["metrics"] if name.startswith(UNLIKE_FLOWER)]
    arrays = [*population.tensors(0, population.exported[0]).values()]
    return arrays, {name.removeprefix(UNLIKE_FLOWER) for name in marks}, notes


def assert_as_under_flower(app):
    arrays, marks, notes = simulated(app)
    assert (marks, notes) == (set(), [])
    assert not Path("central.npz").exists()
    for own, flowers in zip(arrays, by_flower(app, 5), strict=True):
        np.testing.assert_allclose(own, flowers, atol=1e-4)


@pytest.mark.parametrize("strategy", [*OPTIMISERS, *ROBUST, "Krum(num_malicious_nodes=1"])
def test_flower_s_strategies_keep_their_meaning(tmp_path, strategy):
    assert_as_under_flower(message_app(tmp_path, f"start({strategy}), grid, record(initial()), 5)"))


@pytest.mark.parametrize("strategy", [*OPTIMISERS, *ROBUST, "Krum(num_malicious_clients=1"])
def test_flower_s_older_strategies_keep_their_meaning(tmp_path, strategy):
    assert_as_under_flower(legacy_app(tmp_path, strategy))


@pytest.mark.parametrize("seed", range(6))
def test_drawn_stages_give_their_rounds_configs_and_optimisers(tmp_path, seed):
    draw = random.Random(seed)
    lines = ["arrays = record(initial())"]
    for _ in range(draw.randint(2, 3)):
        lines.append(f"strategy = {draw.choice(['FedAvg(', 'Slowing(', *OPTIMISERS])})")
        for _ in range(draw.randint(1, 2)):
            rounds, lr = draw.randint(1, 3), draw.uniform(0.1, 1)
            lines.append(f"arrays = start(strategy, grid, arrays, {rounds}, {lr}).arrays")
    assert_as_under_flower(message_app(tmp_path, "\n".join(lines)))


OWN_START = """
class Timed:
    def start(self, grid, arrays, rounds, train_config, evaluate_fn):
        for t in range(1, rounds + 1):
            train_config["lr"] = 0.1 * t
            replies = grid.send_and_receive(self.configure_train(t, arrays, train_config, grid))
            arrays, _ = self.aggregate_train(t, replies)
            evaluate_fn(t, arrays)
start(type("Own", (Timed, FedAvg), {})(), grid, record(initial()), 3)
"""
TRIMMED = "loop(grid, lambda old, new: np.sort(new, 0)[1:-1].mean(0))"
CHECKPOINTS = """
class Saving(FedAvg):
    def aggregate_train(self, t, replies):
        pathlib.Path("calls.txt").write_text(str(replies[0].content["metrics"]["calls"]))
        return super().aggregate_train(t, replies)
start(Saving(), grid, record(initial()), 3)
"""


@pytest.mark.parametrize(
    "main",
    [
        "loop(grid, mean)",
        "loop(grid, lambda old, new: np.median(new, 0))",
        TRIMMED,
        OWN_START,
        CHECKPOINTS,
    ],
    ids=["mean", "median", "trimmed", "start", "checkpoints"],
)
def test_own_code_that_does_what_peers_do_gets_no_word(tmp_path, main):
    assert_as_under_flower(message_app(tmp_path, main))


def test_an_own_server_gives_its_configs(tmp_path):
    server = """
from flwr.server import Server, SimpleClientManager
class Own(Server):
    def fit_round(self, server_round, timeout):
        order = FitIns(self.parameters, {"lr": 0.3, "server-round": server_round})
        clients = self.client_manager().all().values()
        results = [(own, own.fit(order, timeout, server_round)) for own in clients]
        return *self.strategy.aggregate_fit(server_round, results, []), (results, [])
Components = ServerAppComponents
def ServerAppComponents(strategy, config):
    return Components(Own(client_manager=SimpleClientManager(), strategy=strategy), config)
"""
    assert_as_under_flower(legacy_app(tmp_path, "FedAvg(", server))


PRUNING = """
class Pruning(FedAvg):
    def configure_train(self, t, arrays, config, grid):
        pruned = [own * (abs(own) > 0.06) for own in arrays.to_numpy_ndarrays()]
        return super().configure_train(t, record(pruned), config, grid)
start(Pruning(), grid, record(initial()), 4)
"""
STOPPING = """
arrays = record(initial())
for _ in range(4):
    result = start(FedAvg(), grid, arrays, 1)
    arrays = result.arrays
    if result.evaluate_metrics_clientapp[1]["eval_acc"] > 0.9:
        break
"""
FILTER = "loop(grid, lambda old, new: new[abs(new - old).max(1) < 0.1].mean(0) if (abs(new - old).max(1) < 0.1).any() else old)"  # noqa: E501
REACTING = 'lambda t, replies: {"lr": abs(replies[0]["arrays"]["w"].numpy()[0])} if replies else {}'
FLAGS = """
class Careful(FedAvg):
    def aggregate_train(self, t, replies):
        sound = [own for own in replies if own.content["metrics"]["num-examples"] != 90]
        return super().aggregate_train(t, sound)
start(Careful(), grid, record(initial()), 3)
"""
FEW_OF_KRUM = "MultiKrum(num_malicious_nodes=1, num_nodes_to_select=2)"


@pytest.mark.parametrize(
    "main", [STOPPING, f"loop(grid, mean, config={REACTING})"], ids=["stopping", "configs"]
)
def test_a_simulation_has_the_true_values_of_what_rests_on_replies(tmp_path, main):
    assert_as_under_flower(message_app(tmp_path, main))


@pytest.mark.parametrize(
    ("main", "kind"),
    [
        ("loop(grid, lambda old, new: (old + new.mean(0)) / 2)", "aggregation"),
        (FILTER, "aggregation"),
        ("start(QFedAvg(0.5, train_loss_key='calls'), grid, record(initial()), 3)", "aggregation"),
        (PRUNING, "weights"),
        (FLAGS, "aggregation"),
        (f"start({FEW_OF_KRUM}, grid, record(initial()), 3)", "aggregation"),
        ("start(FedAvg(fraction_train=0.5), grid, record(initial()), 3)", "sampling"),
        (
            "loop(grid, mean); grid.send_and_receive([Message(RecordDict(), 2, 'query')])",
            "messages",
        ),
        ("loop(grid, mean); open('absent')", "unchecked"),
    ],
    ids=lambda value: value if len(value) < 12 else "",
)
def test_what_peers_do_otherwise_is_refused_or_marked(tmp_path, main, kind):
    app, is_refused = message_app(tmp_path, main), kind in ("aggregation", "weights")
    if is_refused:
        with pytest.raises(UserError, match="and no peer would"):
            app_changes(FlowerApp.of(app), {"n": 5}, method=None)
    _, marks, notes = simulated(app, **MEAN if is_refused else {})
    assert marks == {kind}
    assert [note.startswith("unlike Flower: ") for note in notes] == [True]


LATE_NOISE = """
scales = iter([0] * 8 + [1e-2] * 6)
loop(grid, lambda old, new: new.mean(0) + next(scales) * np.random.randn(*old.shape), rounds=7)
"""
NOISE = "loop(grid, lambda old, new: new.mean(0) + np.random.normal(0, 1e-2, old.shape))"
NOISY = "DifferentialPrivacyServerSideFixedClipping(FedAvg(), 1.0, 1.0, 2)"
WIDE = {
    "size=(count, 5))": "size=(count, 200))",
    "x @ [2, -1, 1, 0, 1]": "x[:, :5] @ [2, -1, 1, 0, 1]",
    "normal(size=5)": "normal(size=200)",
    "np.linspace(-0.1, 0.1, 5)": "np.linspace(-0.1, 0.1, 200)",
}
UPDATES = {'"arrays": record(arrays), "m': '"arrays": record([arrays[0] - w, arrays[1] - b]), "m'}


@pytest.mark.parametrize("is_simulated", [True, False], ids=["simulation", "device"])
@pytest.mark.parametrize("is_blank", [False, True])
@pytest.mark.parametrize(
    ("main", "reason"),
    [
        ("loop(grid, lambda old, new: old + new.mean(0))", "no models"),
        ("loop(grid, lambda old, new: old - 0.01 * new.mean(0))", "no models"),
        (NOISE, "noise"),
        (f"{NOISY}.configure_train(1, record(initial()), ConfigRecord(), grid)", "privacy"),
    ],
    ids=["updates", "gradients", "noise", "privacy"],
)
def test_what_would_be_wrong_or_unprotected_is_refused(
    tmp_path, main, reason, is_blank, is_simulated
):
    edits = WIDE | (UPDATES if reason == "no models" else {})
    if is_blank:
        edits["np.linspace(-0.1, 0.1, 5)"] = "np.zeros(200)"
    app = FlowerApp.of(message_app(tmp_path, main, edits))
    with pytest.raises(UserError, match=reason):
        OpenApp(app, Plan(n=4, model="flower"), is_simulated=is_simulated)


def test_an_app_that_cannot_train_in_a_dry_run_is_unchecked_and_its_noise_refused(tmp_path):
    edits = WIDE | {
        "    for _ in": '    assert "IN_PANMESH_DRY_RUN" not in os.environ\n    for _ in'
    }
    assert simulated(message_app(tmp_path, CHECKPOINTS, edits), **MEAN)[1] == {"unchecked"}
    with pytest.raises(UserError, match="noise"):
        learner_of(message_app(tmp_path / "noisy", NOISE, edits))


def test_a_simulation_refuses_noise_of_late_rounds(tmp_path):
    with pytest.raises(UserError, match="noise"):
        learner_of(message_app(tmp_path, LATE_NOISE, WIDE))


def test_an_own_optimiser_from_zeros_is_not_taken_for_updates_or_noise(tmp_path):
    main = """
        last = {}
        def combine(old, new):
            last[old.size] = 0.9 * last.get(old.size, 0) + new.mean(0) - old
            return old + last[old.size]
        loop(grid, combine)
    """
    app = message_app(tmp_path, main, {"np.linspace(-0.1, 0.1, 5)": "np.zeros(5)"})
    assert simulated(app, **MEAN)[1] == {"aggregation"}


OWN_RULES = {
    "momentum": "(m := 0.9 * m + d)",
    "little momentum": "(m := 0.5 * m + d)",
    "nesterov": "0.9 * (m := 0.9 * m + d) + d",
    "adam": "0.05 * (m := 0.9 * m + 0.1 * d) / (np.sqrt(v := 0.99 * v + 0.01 * d**2) + 1e-9)",
    "soft adam": "0.05 * (m := 0.9 * m + 0.1 * d) / (np.sqrt(v := 0.99 * v + 0.01 * d**2) + 1e-3)",
    "median": "(m := 0.9 * m + np.median(new, 0) - old)",
    "decay": "d - 0.01 * old * (np.arange(old.size) % 2)",
}


@pytest.mark.ci(
    "momentum-np.zeros(200)", "adam-np.zeros(200)", "median-np.zeros(200)", "decay-np.zeros(200)"
)
@pytest.mark.parametrize("first", ["np.zeros(200)", "np.linspace(-0.1, 0.1, 200)"])
@pytest.mark.parametrize("rule", OWN_RULES)
def test_an_own_optimiser_is_marked_and_never_taken_for_noise(tmp_path, rule, first):
    main = f"""
        last = {{}}
        def combine(old, new):
            (m, v), d = last.get(old.size, (0, 0)), new.mean(0) - old
            step = {OWN_RULES[rule]}
            last[old.size] = m, v
            return old + step
        loop(grid, combine, rounds=8)
    """
    folder = message_app(tmp_path, main, WIDE | {"np.linspace(-0.1, 0.1, 5)": first})
    for groups, is_simulated in ((1, True), (2, True), (1, False)):
        app, plan = FlowerApp.of(folder, {"groups": groups}), Plan(n=5, model="flower", **MEAN)
        lost = OpenApp(app, plan, is_simulated=is_simulated, is_dry=True).server.lost
        assert ("aggregation" if is_simulated else "unchecked") in lost


def test_a_node_that_is_not_sampled_gets_its_own_config(tmp_path):
    more = """
class ByNode(FedAvg):
    def configure_fit(self, *given):
        return [
            (own, FitIns(order.parameters, {**order.config, "for": own.node_id}))
            for own, order in super().configure_fit(*given)
        ]
"""
    app = legacy_app(tmp_path, "ByNode(fraction_fit=0.4", more)
    assert simulated(app)[1] == {"sampling"}
    assert [{call["for"] for call in calls(app, "train", i)} for i in (1, 4)] == [{3}, {6}]


@pytest.mark.parametrize("strategy", OPTIMISERS[:2])
def test_neighbours_apply_an_optimiser_before_their_mean(tmp_path, strategy):
    main = f"start({strategy}), grid, record(initial()), 5, 0.01)"
    app = message_app(tmp_path, main, {"] * t) % 5": "]) % 5"})
    arrays, marks, _ = simulated(app, "random", matching={"k": 4})
    expected = by_flower(app, 5)[0]
    if "FedAvgM" in strategy:
        assert not marks
        np.testing.assert_allclose(arrays[0], expected, atol=1e-5)
    else:
        assert marks == {"optimiser"}
        assert np.linalg.norm(arrays[0] - expected) < 0.3 * np.linalg.norm(expected)


@pytest.mark.parametrize("method", ["fedavg", "random"])
def test_an_optimiser_outlasts_restarts_and_repeated_rounds(tmp_path, method):
    app = message_app(tmp_path, "start(FedAdam(), grid, record(initial()), 4)")

    def run(restarts):
        learner = learner_of(app, method=method, rounds=4)
        mean = learner.initial()
        for t in range(1, 5):
            if restarts:
                state = local_state(learner)
                learner = learner_of(app, method=method, rounds=4)
                restore(learner, state)
                learner.fit(mean, t)
            mean = learner.fit(mean, t)
            for _ in range(1 + restarts):
                model = after_mean(learner, mean, t)
        return model

    np.testing.assert_array_equal(run(restarts=True), run(restarts=False))


def test_a_loop_without_end_is_run_in_part(tmp_path):
    app = message_app(tmp_path, "start(Slowing(), grid, record(initial()), 10**9)")
    opened = OpenApp(FlowerApp.of(app), Plan(n=6, model="flower", rounds=9))
    assert (opened.server.lost, opened.server.rounds_seen) == ({}, 9)
    learner = opened.learner(5)
    learner.fit(learner.initial(), 9)
    assert calls(app, "train", 5)[0]["lr"] == pytest.approx(0.5 * 0.9**9)


CENTRAL = 'evaluate_fn=lambda t, arrays: np.savez("central.npz", *arrays.to_numpy_ndarrays())'
OF_FIRST_WEIGHT = (
    'evaluate_fn=lambda t, arrays: MetricRecord({"loss": float(arrays["w"].numpy()[0])})'
)


@pytest.mark.parametrize("evaluates", ["not", "no examples", "too"])
def test_a_simulation_scores_each_model_centrally_and_a_device_does_not(tmp_path, evaluates):
    edits = {CENTRAL: OF_FIRST_WEIGHT}
    if evaluates == "not":
        edits["@client.evaluate()\n"] = ""
    elif evaluates == "no examples":
        edits['"num-examples": 100'] = '"num-examples": 0'
    app = FlowerApp.of(write_app(tmp_path, edits=edits))
    plan = Plan(n=4, model="flower", rounds=4, **MEAN)
    for is_simulated in (True, False):
        learner = OpenApp(app, plan, is_simulated=is_simulated).learner(1)
        model = learner.fit(learner.initial(), 4)
        scores = learner.evaluate(model)
        found = scores.metrics.get("central_loss", np.nan) if evaluates == "too" else scores.loss
        np.testing.assert_equal(found, model[0] if is_simulated else np.nan)


@pytest.mark.parametrize("constant", ["0.0", "1.0"])
def test_a_constant_is_no_loss_to_choose_by(tmp_path, constant):
    app = write_app(tmp_path, "numpy-client", edits={"return loss,": f"return {constant},"})
    learner = learner_of(app, method="panm-loss")
    models = [learner.initial(), learner.fit(learner.initial(), 1)]
    losses = learner.train_losses(models, 1)
    assert losses == pytest.approx([1 - learner.evaluate(own).accuracy for own in models])


def test_a_reply_without_the_head_is_what_later_rounds_get(tmp_path):
    edits = {
        "trained(*parameters,": "trained(parameters[0], np.zeros(1, 'f4'),",
        "return arrays, count, {": "return arrays[:1], count, {'got': len(parameters), ",
        "scored(*parameters,": "scored(parameters[0], 0,",
    }
    app = write_app(tmp_path, "numpy-client", edits=edits)
    np.testing.assert_allclose(simulated(app)[0][0], by_flower(app, 5)[0], atol=1e-5)
    learner = learner_of(app)
    got = [learner.evaluate(learner.fit(learner.initial(), t)).named["train_got"] for t in (1, 2)]
    assert got == [2, 1]


def test_bare_bytes_are_read_and_sent_by_their_type_and_shape(tmp_path):
    edits = {
        "{name: Array(own) for": "{name: Array(own.dtype.name, own.shape, '', own.tobytes()) for",
        'w, b = message.content["arrays"].to_numpy_ndarrays()': (
            'w, b = (np.frombuffer(a.data, a.dtype) for a in message.content["arrays"].values())'
        ),
    }
    learner = learner_of(write_app(tmp_path / "bare", edits=edits), **MEAN)
    plain = learner_of(write_app(tmp_path))
    np.testing.assert_equal(
        *(tensors_of(own, own.fit(own.initial(), 1)) for own in (learner, plain))
    )


def test_trained_integers_are_refused_or_marked(tmp_path):
    edits = {
        "np.zeros(1, np.float32)]": "np.zeros(1, np.float32), np.zeros(2, 'i2')]",
        "trained(*parameters,": "trained(*parameters[:2],",
        "return arrays, count": "return [*arrays, parameters[2] + 1], count",
        "scored(*parameters,": "scored(*parameters[:2],",
    }
    app = write_app(tmp_path, "numpy-client", edits=edits)
    with pytest.raises(UserError, match="peers average only floats"):
        simulated(app)
    assert simulated(app, **MEAN)[1] == {"integers"}


@pytest.mark.parametrize(
    ("strategy", "k", "rule"),
    [("FedMedian()", 2, "median"), ("Krum(num_malicious_nodes=1)", 4, "krum")],
)
def test_a_device_keeps_its_app_s_robust_rule_or_refuses(tmp_path, strategy, k, rule):
    app = FlowerApp.of(message_app(tmp_path, f"start({strategy}, grid, record(initial()), 3)"))
    plan = Plan(n=5, model="flower", method="random", matching={"k": k})
    learner = OpenApp(app, plan, is_simulated=False).learner(0)
    work = LocalWork(plan, 0, None, learner)
    work.train(1)
    own = work.state.own
    others = {j: own + (1e3 if j == 1 else 1e-3 * j) for j in range(1, k + 1)}
    work.pulled(1, others, dict.fromkeys(others, 50))
    work.advance(request for request in [Mix(1, Choice([*others]))])
    assert app_in(learner).defence.rule == rule
    assert np.abs(work.state.model - own).max() < 0.01
    assert [name for name in learner.evaluate(own).named if UNLIKE_FLOWER in name] == []
    if rule == "krum":
        with pytest.raises(UserError, match="needs 5 models"):
            OpenApp(app, Plan(n=5, model="flower", matching={"k": 2}), is_simulated=False)
    with pytest.raises(UserError, match="plain mean"):
        OpenApp(app, Plan(n=5, model="flower", method="fedavg"), is_simulated=False).learner(0)


def test_a_central_evaluation_keeps_its_further_arguments_and_shows_its_metrics(tmp_path):
    main = """
        class Own(FedAvg):
            def start(self, grid, arrays, train_config, evaluate_fn):
                for t in (1, 2):
                    sent = self.configure_train(t, arrays, train_config, grid)
                    arrays, _ = self.aggregate_train(t, grid.send_and_receive(sent))
                    dict(evaluate_fn(t, arrays, 100))["fairness"]
        evaluate = lambda t, arrays, base: MetricRecord({"fairness": base + t + 0.5})
        Own().start(grid, record(initial()), ConfigRecord({"lr": 0.5}), evaluate)
    """
    learner = learner_of(message_app(tmp_path, main), rounds=2)
    scores = learner.evaluate(learner.fit(learner.initial(), 2))
    assert {n: own for n, own in scores.named.items() if "eval" not in n and "train" not in n} == {
        "fairness": 102.5,
        "central_fairness": 102.5,
    }


REACTING_STRATEGY = """
class Reacting(FedAvg):
    def evaluate(self, t, parameters):
        super().evaluate(t, parameters)
        if (weight := float(parameters_to_ndarrays(parameters)[0][0])) > 0.3:
            {}
"""


def test_a_strategy_that_reacts_to_its_central_evaluation_gives_the_true_configs(tmp_path):
    reaction = "self.on_fit_config_fn = lambda t: {'lr': weight, 'server-round': t}"
    app = legacy_app(tmp_path, "Reacting(", REACTING_STRATEGY.format(reaction))
    assert_as_under_flower(app)
    opened = OpenApp(FlowerApp.of(app), Plan(n=5, model="flower", method="random"))
    assert "the lr that they have under the app's own" in opened.introduction("random", 4)


def test_an_early_stop_is_marked_where_peers_have_other_models(tmp_path):
    reaction = "self.configure_fit = lambda *_, **__: []"
    app = legacy_app(tmp_path, "Reacting(", REACTING_STRATEGY.format(reaction))
    assert [simulated(app, method)[1] for method in ("fedavg", "random")] == [set(), {"stopping"}]


@pytest.mark.parametrize("is_simulated", [True, False], ids=["simulation", "device"])
def test_a_head_that_the_strategy_appends_reaches_the_clients(tmp_path, is_simulated):
    more = """
class Appending(FedAvg):
    def configure_fit(self, server_round, parameters, client_manager):
        arrays = ndarrays_to_parameters([*parameters_to_ndarrays(parameters), np.full(2, 7.0)])
        return super().configure_fit(server_round, arrays, client_manager)
"""
    app = legacy_app(tmp_path, "Appending(", more)
    code = (
        (app / "small/app.py")
        .read_text()
        .replace("trained(*parameters,", "trained(*parameters[:2],")
    )
    (app / "small/app.py").write_text(code.replace('"note": "a text"', '"head": parameters[2][0]'))
    plan = Plan(n=4, model="flower", **MEAN)
    opened = OpenApp(FlowerApp.of(app), plan, is_simulated=is_simulated)
    assert [*opened.server.lost] == ([] if is_simulated else ["unchecked", "configs"])
    learner = opened.learner(0)
    assert learner.evaluate(learner.fit(learner.initial(), 3)).metrics["train_head"] == 7


def test_a_central_evaluation_of_every_third_round_scores_the_last_model(tmp_path):
    rarely = OF_FIRST_WEIGHT + " if t % 3 == 0 else None"
    learner = learner_of(write_app(tmp_path, edits={CENTRAL: rarely}), rounds=4)
    model = learner.fit(learner.initial(), 4)
    assert learner.evaluate(model).metrics["central_loss"] == model[0]


def test_weights_by_a_number_of_steps_are_not_taken_for_a_plain_mean(tmp_path):
    main = """
        class BySteps(FedAvg):
            def aggregate_train(self, t, replies):
                for own in replies:
                    own.content["metrics"]["num-examples"] = own.content["metrics"]["tau"]
                return super().aggregate_train(t, replies)
        start(BySteps(), grid, record(initial()), 3)
    """
    steps = '"num-examples": count, "tau": 1 + context.node_id % 3,'
    app = message_app(tmp_path, main, {'"num-examples": count,': steps})
    assert simulated(app, **MEAN)[1] == {"aggregation"}


def test_random_rounding_is_not_refused_as_noise(tmp_path):
    main = (
        "loop(grid, lambda _, new: np.floor(new.mean(0) * 99 + np.random.rand(len(new[0]))) / 99)"
    )
    app = FlowerApp.of(message_app(tmp_path, main, WIDE))
    assert [*OpenApp(app, Plan(n=4, model="flower", **MEAN)).server.lost] == ["aggregation"]
