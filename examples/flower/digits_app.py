import numpy as np
from flwr.app import ArrayRecord, ConfigRecord, Message, MetricRecord, RecordDict
from flwr.clientapp import ClientApp
from flwr.serverapp import ServerApp
from flwr.serverapp.strategy import FedAvg
from scipy.special import softmax
from sklearn.datasets import load_digits

X, Y = load_digits(return_X_y=True)
client, server = ClientApp(), ServerApp()


def samples(context, part):  # every second node names the digits differently
    i, n = context.node_config["partition-id"], context.node_config["num-partitions"]
    return X[i::n][part] / 16, (Y[i::n][part] + i % 2) % 10


@client.train()
def train(message, context):
    (w,) = message.content["arrays"].to_numpy_ndarrays()
    x, y = samples(context, np.s_[::4])
    for _ in range(10):
        errors = softmax(x @ w, axis=1) - np.eye(10)[y]
        w = w - message.content["config"]["lr"] * x.T @ errors / len(y)
    metrics = MetricRecord({"num-examples": len(y)})
    return Message(RecordDict({"arrays": ArrayRecord([w]), "metrics": metrics}), reply_to=message)


@client.evaluate()
def evaluate(message, context):
    (w,) = message.content["arrays"].to_numpy_ndarrays()
    x, y = samples(context, np.s_[1::2])
    p = softmax(x @ w, axis=1)
    loss, accuracy = -np.log(p[range(len(y)), y]).mean(), (p.argmax(1) == y).mean()
    metrics = MetricRecord({"loss": loss, "accuracy": accuracy, "num-examples": len(y)})
    return Message(RecordDict({"metrics": metrics}), reply_to=message)


@server.main()
def main(grid, context):
    rounds, lr = context.run_config["num-server-rounds"], context.run_config["lr"]
    initial = ArrayRecord([np.zeros((64, 10))])
    FedAvg().start(grid, initial, rounds, train_config=ConfigRecord({"lr": lr}))
