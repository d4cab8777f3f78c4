from safetensors.torch import load_file

from net import Net

network = Net((1, 8, 8), 10).eval()
print(network.load_state_dict(load_file("net.safetensors")))
