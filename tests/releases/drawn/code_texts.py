"""The parts of a program that are the user's own: samples, module, step and measure."""

from textwrap import indent

from tests.releases.drawn.choices import WITH_EVALUATE, WITH_STEP

SAMPLES = """\
CENTRES = np.random.default_rng(0).normal(size=(4, 2, 16)) * 0.42
TRAIN, VALIDATION, TEST, NEW = enumerate([{samples}, 32, 100, 500])


def samples(site, part):
    number, count = part
    classes = np.arange(count) % 4
    noise = np.random.default_rng([site + 1, number]).normal(size=(count, 2, 16))
    y = {labels}
    return (CENTRES[classes] + noise).astype("float32"), {target}


def measure(answers, y):
    return {measure}
"""
LABELS = {"shared": "classes", "conflicting": "(classes + site % 2) % 4"}
TARGETS = {"classes": "y", "two classes": "y % 2", "number": '(y - 1.5).astype("float32")'}
ACCURACY = "float(np.mean(np.asarray(answers) == np.asarray(y)))"
MEASURES = {
    "classes": ACCURACY,
    "two classes": ACCURACY,
    "number": "1 - float(np.mean(np.abs(np.ravel(answers) - np.asarray(y)))) / 2",
}

TABLE = """\
def table(site, part):
    x, y = samples(site, part)
    return pd.DataFrame(x[:, 0]).add_prefix("x").assign(y=y)


def data_of(site):
    return table(site, TRAIN)


def score_of(predict, site):
    rows = table(site, NEW)
    return measure(predict(rows.drop(columns="y")), rows.y)
"""

LOADERS = """\
def dataset(site, part):
    return TensorDataset(*map(torch.from_numpy, samples(site, part)))


def loader(site, part):
    if part == TRAIN:
        return DataLoader(dataset(site, part), {batching}{collating})
    return DataLoader(dataset(site, part), 100)


def data_of(site):
    return {data}


def answers_of(network, x):
    with torch.no_grad():
        return network(torch.as_tensor(x)){answers}.numpy()


def score_of(predict, site):
    x, y = samples(site, NEW)
    return measure(predict(x), y)
"""
BATCHING = {
    "shuffled": "16, shuffle=True",
    "in order": "16",
    "whole": "10, shuffle=True, drop_last=True",
    "sampler": "16, sampler=torch.utils.data.WeightedRandomSampler([1] * TRAIN[1], TRAIN[1])",
}
ANSWERS = {"classes": ".argmax(1)", "two classes": ".flatten().gt(0).long()", "number": ""}
NOISY_BATCH = """\
def noisy_batch(pairs):
    x, y = torch.utils.data.default_collate(pairs)
    return x + 0.1 * torch.randn_like(x), y
"""
DATA = {
    "pair": "loader(site, TRAIN), loader(site, TEST)",
    "triple": "loader(site, TRAIN), loader(site, VALIDATION), loader(site, TEST)",
    "loader": "loader(site, TRAIN)",
    "datasets": "dataset(site, TRAIN), dataset(site, TEST)",
    "arrays": "samples(site, TRAIN)",
}

MODULE = """\
class Net({base}):
    def __init__(self):
        super().__init__()
        self.body = {body}
        self.head = nn.Linear(96, {outputs})

    def forward(self, x):
        return self.head(self.body(x).relu().flatten(1))
"""
BODIES = {
    "convolution": "nn.Conv1d(2, 8, 5)",
    "batch norm": "nn.Sequential(nn.Conv1d(2, 8, 5), nn.BatchNorm1d(8))",
    "dropout": "nn.Sequential(nn.Conv1d(2, 8, 5), nn.Dropout(0.1))",
    "frozen": "pretrained().requires_grad_(False)",
}
PRETRAINED = """\
def pretrained():
    with torch.random.fork_rng():
        torch.manual_seed(1)
        return nn.Conv1d(2, 8, 5)
"""

CRITERIA = {
    "classes": "nn.functional.cross_entropy(outputs, y{smoothing})",
    "two classes": "nn.functional.binary_cross_entropy_with_logits(outputs.flatten(), y.float())",
    "number": "nn.functional.mse_loss(outputs.flatten(), y)",
}
LOSS = """\
def criterion(outputs, y):
    return {criterion}


def loss_of(net, x, y):
{loss}
"""
PLAIN_LOSS = "return criterion(net(x), y)"
AUGMENTED_LOSSES = {
    "noise": "return criterion(net(x + 0.1 * torch.randn_like(x)), y)",
    "mixup": """\
order = torch.randperm(len(x))
outputs = net(0.8 * x + 0.2 * x[order])
return 0.8 * criterion(outputs, y) + 0.2 * criterion(outputs, y[order])""",
}

STEP = """\
def step(net, batches, t):
{before}
    for x, y in batches:
        {optimiser}.zero_grad()
        loss_of(net, x, y).backward()
        {optimiser}.step()
"""
IF_FIRST_ROUND = '    if not hasattr(net, "optimiser"):'
SGD = "torch.optim.SGD({net}.parameters(), 0.06)"
ADAM = "torch.optim.Adam({net}.parameters(), 0.01)"
SCHEDULE = "torch.optim.lr_scheduler.StepLR({optimiser}, 2, 0.7)"

EVALUATE = """\
def evaluate(net, batches):
    scores = [measure(answers_of(net, x), y) for x, y in batches]
    return {returned}
"""
RETURNED = {"number": "float(np.mean(scores))", "by name": '{"quality": float(np.mean(scores))}'}

TRAINING_STEP = """\
    def training_step(self, batch, index):
        return loss_of(self, *batch)

    def configure_optimizers(self):
        optimiser = {optimiser}
        return {returned}
"""
VALIDATION_STEP = """\
    def validation_step(self, batch, index):
        x, y = batch
        self.log("val_loss", criterion(self(x), y))
"""


def samples_text(choices):
    """Return the functions that make a site's samples, and that score answers."""
    return SAMPLES.format(
        samples=choices.samples,
        labels=LABELS[choices.labels],
        target=TARGETS[choices.task],
        measure=MEASURES[choices.task],
    )


def torch_parts(choices):
    """Return the loaders, the module, and whichever of step and measure the program has."""
    parts = _loaders(choices)
    if choices.network == "frozen":
        parts.append(PRETRAINED)
    if choices.code == "lightning":
        return [*parts, _loss(choices), _lightning_module(choices)]
    parts.append(_module(choices, "nn.Module"))
    if choices.code in WITH_STEP:
        parts += [_loss(choices), _step(choices)]
    if choices.code in WITH_EVALUATE:
        parts.append(EVALUATE.format(returned=RETURNED[choices.measure]))
    return parts


def _loaders(choices):
    is_noisy = choices.augmentation == "noise in the loader"
    loaders = LOADERS.format(
        collating=", collate_fn=noisy_batch" if is_noisy else "",
        data=DATA[choices.data],
        batching=BATCHING[choices.batching],
        answers=ANSWERS[choices.task],
    )
    return [NOISY_BATCH, loaders] if is_noisy else [loaders]


def _module(choices, base):
    outputs = 4 if choices.task == "classes" else 1
    return MODULE.format(base=base, body=BODIES[choices.network], outputs=outputs)


def _loss(choices):
    smoothing = ", label_smoothing=0.1" if choices.augmentation == "label smoothing" else ""
    return LOSS.format(
        criterion=CRITERIA[choices.task].format(smoothing=smoothing),
        loss=indent(AUGMENTED_LOSSES.get(choices.augmentation, PLAIN_LOSS), "    "),
    )


def _step(choices):
    if choices.optimiser == "new in each round":
        return STEP.format(before=f"    optimiser = {SGD.format(net='net')}", optimiser="optimiser")
    before = f"{IF_FIRST_ROUND}\n        net.optimiser = {ADAM.format(net='net')}"
    after = ""
    if choices.optimiser == "kept with a schedule":
        before += f"\n        net.schedule = {SCHEDULE.format(optimiser='net.optimiser')}"
        after = "    net.schedule.step()\n"
    return STEP.format(before=before, optimiser="net.optimiser") + after


def _lightning_module(choices):
    optimiser = SGD if choices.optimiser == "new in each round" else ADAM
    returned = "optimiser"
    if choices.optimiser == "kept with a schedule":
        returned = f"[optimiser], [{SCHEDULE.format(optimiser='optimiser')}]"
    parts = [
        _module(choices, "lightning.LightningModule"),
        TRAINING_STEP.format(optimiser=optimiser.format(net="self"), returned=returned),
    ]
    if choices.measure == "by name":
        parts.append(VALIDATION_STEP)
    return "\n".join(parts)
