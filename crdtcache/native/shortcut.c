/* The type `Shortcut`: a method that tries the `FastPath` of its object first, and then the Python function.
 *
 * It passes for that function: its class shows the function itself, and all its attributes are the function's.
 */
#include "fast_path.h"

typedef struct {
    PyObject_HEAD
    vectorcallfunc call;
    PyObject *function, *slot, *name, *weak_references;
    PyObject *(*attempt)(FastPath *fast, PyObject *const *arguments, PyObject *last, PyObject *name);
    Py_ssize_t required; /* arguments, with self. One more may follow, by position or by `name`, if `has_option`. */
    bool has_option;
} Shortcut;

static PyObject *try_get(FastPath *fast, PyObject *const *arguments, PyObject *otherwise, PyObject *name)
{
    PyObject *value = fast_get(fast, arguments[1]);
    if (value == fast->objects[MISSING])
        Py_SETREF(value, Py_NewRef(otherwise != NULL ? otherwise : Py_None));
    return value;
}

static PyObject *try_get_item(FastPath *fast, PyObject *const *arguments, PyObject *unused, PyObject *missing)
{
    PyObject *value = fast->refreshes ? NULL : fast_get(fast, arguments[1]);
    if (value == fast->objects[MISSING])
        Py_SETREF(value, PyObject_VectorcallMethod(missing, arguments, 2, NULL));
    return value;
}

static PyObject *try_contains(FastPath *fast, PyObject *const *arguments, PyObject *unused, PyObject *name)
{
    return fast_contains(fast, arguments[1]);
}

static PyObject *try_set(FastPath *fast, PyObject *const *arguments, PyObject *ttl, PyObject *name)
{
    return fast_set(fast, arguments[1], arguments[2], ttl != NULL ? ttl : fast->objects[DEFAULT_TTL], true);
}

/* It declines if a subclass or a mock has replaced the method `set`. */
static PyObject *try_set_item(FastPath *fast, PyObject *const *arguments, PyObject *unused, PyObject *set)
{
    PyObject *method = PyObject_GetAttr(arguments[0], set);
    bool is_ours = method != NULL && PyMethod_Check(method) && PyMethod_GET_SELF(method) == arguments[0]
                   && Py_IS_TYPE(PyMethod_GET_FUNCTION(method), &ShortcutType)
                   && ((Shortcut *)PyMethod_GET_FUNCTION(method))->attempt == try_set;
    Py_XDECREF(method);
    return is_ours ? fast_set(fast, arguments[1], arguments[2], fast->objects[DEFAULT_TTL], false) : NULL;
}

static PyObject *shortcut_call(PyObject *self, PyObject *const *arguments, size_t flags, PyObject *names)
{
    Shortcut *shortcut = (Shortcut *)self;
    Py_ssize_t given = PyVectorcall_NARGS(flags), named = names != NULL ? PyTuple_GET_SIZE(names) : 0;
    Py_ssize_t options = given + named - shortcut->required;
    if (given >= shortcut->required && options <= shortcut->has_option
        && (!named || PyTuple_GET_ITEM(names, 0) == shortcut->name)) {
        PyObject *fast = Py_TYPE(shortcut->slot)->tp_descr_get(shortcut->slot, arguments[0], NULL);
        PyObject *result = NULL, *option = options ? arguments[shortcut->required] : NULL;
        if (fast == NULL)
            PyErr_Clear(); /* the object is of another class, or not initialized */
        else if (Py_IS_TYPE(fast, &FastPathType))
            result = shortcut->attempt((FastPath *)fast, arguments, option, shortcut->name);
        Py_XDECREF(fast);
        if (result != NULL || PyErr_Occurred())
            return result;
    }
    return PyObject_Vectorcall(shortcut->function, arguments, flags, names);
}

static PyObject *shortcut_new(PyTypeObject *type, PyObject *arguments, PyObject *keywords)
{
    static const struct { const char *method, *name; Shortcut fields; } kinds[] = {
        {"get", "default", {.attempt = try_get, .required = 2, .has_option = true}},
        {"__getitem__", "__missing__", {.attempt = try_get_item, .required = 2}},
        {"__contains__", "", {.attempt = try_contains, .required = 2}},
        {"set", "ttl", {.attempt = try_set, .required = 3, .has_option = true}},
        {"__setitem__", "set", {.attempt = try_set_item, .required = 3}},
    };
    const char *method;
    PyObject *function, *slot;
    if (!PyArg_ParseTuple(arguments, "sOO!:Shortcut", &method, &function, &PyMemberDescr_Type, &slot))
        return NULL;
    for (size_t i = 0; i < Py_ARRAY_LENGTH(kinds); i++) {
        if (strcmp(method, kinds[i].method) != 0)
            continue;
        Shortcut *shortcut = (Shortcut *)type->tp_alloc(type, 0);
        if (shortcut == NULL)
            return NULL;
        shortcut->call = shortcut_call;
        shortcut->function = Py_NewRef(function);
        shortcut->slot = Py_NewRef(slot);
        shortcut->attempt = kinds[i].fields.attempt;
        shortcut->required = kinds[i].fields.required;
        shortcut->has_option = kinds[i].fields.has_option;
        if ((shortcut->name = PyUnicode_InternFromString(kinds[i].name)) == NULL)
            Py_CLEAR(shortcut);
        return (PyObject *)shortcut;
    }
    return PyErr_Format(PyExc_ValueError, "there is no shortcut for %s", method);
}

/* The collector does not look into a shortcut: it lives as long as its class, which is never freed. */
static void shortcut_free(Shortcut *shortcut)
{
    PyObject_ClearWeakRefs((PyObject *)shortcut);
    Py_DECREF(shortcut->function);
    Py_DECREF(shortcut->slot);
    Py_XDECREF(shortcut->name);
    Py_TYPE(shortcut)->tp_free(shortcut);
}

static PyObject *shortcut_bind(PyObject *self, PyObject *object, PyObject *type)
{
    return object != NULL ? PyMethod_New(self, object) : Py_NewRef(((Shortcut *)self)->function);
}

static PyObject *get_attribute(PyObject *self, PyObject *name)
{
    return PyObject_GetAttr(((Shortcut *)self)->function, name);
}

PyTypeObject ShortcutType = {
    PyVarObject_HEAD_INIT(NULL, 0)
    .tp_name = "crdtcache.native.Shortcut",
    .tp_doc = "Shortcut(method, function, slot): `slot` is the descriptor of the slot that has the FastPath.",
    .tp_basicsize = sizeof(Shortcut),
    .tp_flags = Py_TPFLAGS_DEFAULT | Py_TPFLAGS_HAVE_VECTORCALL | Py_TPFLAGS_METHOD_DESCRIPTOR,
    .tp_new = shortcut_new,
    .tp_dealloc = (destructor)shortcut_free,
    .tp_call = PyVectorcall_Call,
    .tp_vectorcall_offset = offsetof(Shortcut, call),
    .tp_weaklistoffset = offsetof(Shortcut, weak_references),
    .tp_descr_get = shortcut_bind,
    .tp_getattro = get_attribute,
};
