
orderkey