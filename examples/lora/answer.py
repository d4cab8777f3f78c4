"""Uses the adapter in the folder `result`. It needs peft, and nothing of panmesh."""

from peft import AutoPeftModelForCausalLM
from transformers import AutoTokenizer

model = AutoPeftModelForCausalLM.from_pretrained("result")
tokenizer = AutoTokenizer.from_pretrained(model.name_or_path)
prompt = tokenizer("The engine is broken.", return_tensors="pt")
tokens = model.generate(**prompt, max_new_tokens=6, pad_token_id=tokenizer.eos_token_id)
print(tokenizer.decode(tokens[0]))
