"""Services: keeping their instances registered, and following them."""
