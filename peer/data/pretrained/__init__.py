"""Pretrained models of Hugging Face: a head on the features of a frozen base, or a LoRA adapter.

transformers and peft are an extra, and are imported only when a base has to compute.
"""
