from panmesh import held_out, load_model

model = load_model("peer-state")
patient = {"age": 71, "temp": 38.4, "sex": "F"}

estimator = model.estimator()
X, y = held_out("peer-state", data="mine.csv")  # the rows that the peer has never trained on
print(estimator.score(X, y))
print(estimator.predict_proba(patient))

cautious = model.with_threshold(0.2).estimator()  # answers "ill" from a probability of 0.2 on
print(cautious.predict(patient))
print(load_model("peer-state").coefficients())

lower, upper = load_model("cost-state").interval(patient, level=0.9).T
