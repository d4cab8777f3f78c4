import torch

import panmesh
from net import Net, loaders

model = panmesh.load_model("north", model=Net)
images, labels = loaders(0)[1].dataset[:8]

print("labels     ", labels.numpy())
print("predictions", model.predict(images))
print("scores     ", model.scores(images).shape)
with torch.no_grad():
    print("logits     ", model.module()(images).shape)
