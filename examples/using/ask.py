import json
from urllib.request import urlopen

from net import loaders

images, _ = loaders(0)[1].dataset[:1]
body = json.dumps(images.tolist()).encode()
with urlopen("http://127.0.0.1:8000/predict", body) as answer:
    print(json.load(answer)["predictions"][0]["prediction"])
